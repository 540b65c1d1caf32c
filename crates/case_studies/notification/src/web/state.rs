//! What all handlers of the service share.

use std::sync::Arc;

use axum::response::Response;
use backends::Result;
use maud::Html;
use service::{Access, page::Live, response::html};
use tokio::sync::RwLock;

use super::contact::new_recipient;
use crate::{
    center::Center, link::Links, notification::RecipientId, recipients::Recipients, template::Templates,
};

#[derive(Clone)]
pub(super) struct AppState {
    /// The task that feeds the page has a weak reference, and ends when the routes are dropped.
    pub(super) center: Arc<Center>,
    pub(super) templates: Arc<Templates>,
    pub(super) links: Arc<Links>,
    pub(super) live: Live,
    /// Written while a recipient moves to another time zone, and read while a notification with local times
    /// is accepted. So none is left behind in the old zone.
    pub(super) zone_lock: Arc<RwLock<()>>,
    pub(super) access: Arc<Access>,
}

impl AppState {
    pub(super) fn new(center: Center, templates: Arc<Templates>, links: Links, access: Access) -> Self {
        Self {
            center: Arc::new(center),
            templates,
            links: Arc::new(links),
            live: Live::new(),
            zone_lock: Arc::default(),
            access: Arc::new(access),
        }
    }

    pub(super) fn recipients(&self) -> &Recipients {
        self.center.recipients()
    }

    /// The recipient with this name, or with any spelling of it if it is an address. A new one is added.
    pub(super) async fn find_or_add(&self, name: &str) -> Result<RecipientId> {
        if let Some(id) = self.recipients().find_any_spelling(name) {
            return Ok(id);
        }

        let (name, profile) = new_recipient(name);
        self.recipients()
            .find_or_add_by(Recipients::find_any_spelling, &name, profile)
            .await
    }

    /// Like [`find_or_add`](Self::find_or_add) for each of `names`, with shared writes to the store.
    pub(super) async fn find_or_add_all(&self, names: &[&str]) -> Result<Vec<RecipientId>> {
        let mut new = Vec::with_capacity(names.len());
        for name in names {
            let (name, profile) = new_recipient(name);
            Recipients::check_name(&name)?;
            new.push((name.into(), profile));
        }
        self.recipients()
            .add_all(Recipients::find_any_spelling, &new)
            .await
    }

    pub(super) fn html(&self, title: &str, body: &Html) -> Response {
        const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                              img-src data:; connect-src 'self'; form-action 'self'; base-uri 'self'; \
                              frame-ancestors 'none'";

        html(self.access.public_url(), POLICY, title, body)
    }
}
