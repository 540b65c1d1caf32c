//! The links by which recipients opt out.

use axum::{
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use service::page::Text;

use super::{Answer, AppState, Site, html};
use crate::notice::{Channel, Person};

/// What a link is for, in words; `None` if it is not valid.
fn purpose(site: &Site, token: &str) -> Option<(Person, u8, Channel, String)> {
    let (who, category, channel) = site.links.read(token)?;
    let name = &site.center.people().categories().get(usize::from(category))?.name;

    let medium = match channel {
        Channel::Email => "mail",
        Channel::Sms => "text messages",
        Channel::Push => "push messages",
    };

    Some((who, category, channel, format!("{medium} about {name}")))
}

fn no_link(app: &AppState) -> Response {
    let body = "<main class=\"card\"><h1>This link is not valid</h1><p>Perhaps it was cut off.</p></main>";
    (StatusCode::NOT_FOUND, html(app, "Unsubscribe", body)).into_response()
}

/// Changes nothing, since programs that look for harmful mail follow every link.
pub(super) async fn ask(State(app): State<AppState>, Path(token): Path<String>) -> Response {
    let Some((_, _, _, what)) = purpose(&app.site, &token) else {
        return no_link(&app);
    };

    let body = format!(
        "<main class=\"card\"><h1>No more {}?</h1><form method=\"post\"><p><button>Unsubscribe</button></p></form></main>",
        Text(what)
    );
    html(&app, "Unsubscribe", &body)
}

pub(super) async fn opt_out(State(app): State<AppState>, Path(token): Path<String>) -> Answer {
    let Some((who, category, channel, what)) = purpose(&app.site, &token) else {
        return Ok(no_link(&app));
    };

    app.site
        .center
        .people()
        .opt_out(who, category, channel.into())
        .await?;

    let body = format!(
        "<main class=\"card\"><h1>Done</h1><p>You get no more {}.</p></main>",
        Text(what)
    );
    Ok(html(&app, "Unsubscribe", &body))
}
