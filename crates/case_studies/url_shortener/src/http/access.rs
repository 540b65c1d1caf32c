//! Who may create links, and how many.

use std::sync::Arc;

use axum::{extract::Request, http::StatusCode};
use rate_limiter::Decision;
use service::{Permit, Role, request::is_reading};

use super::{Problem, Service};
use crate::{Code, CreateError, Created, DetailedLink, Details, Edit, Target, Wish};

impl Service {
    /// Creates a link, unless it would lead back to this service.
    pub(super) async fn create(&self, wish: Wish<'_>, details: &Details) -> Result<Created, CreateError> {
        self.check_target(wish.url)?;
        self.shortener.create_detailed(wish, details).await
    }

    /// Changes a link of this owner, unless it would lead back to this service.
    pub(super) async fn change(
        &self,
        code: &str,
        owner: &str,
        edit: Edit<'_>,
    ) -> Result<Arc<DetailedLink>, Problem> {
        edit.url.map_or(Ok(()), |url| self.check_target(url))?;

        match Code::new(code) {
            Some(code) if self.shortener.change(&code, owner, edit).await? => {
                self.own(code.as_str(), owner).await
            }
            _ => Err(no_such()),
        }
    }

    fn check_target(&self, url: &str) -> Result<(), CreateError> {
        match Target::new(url) {
            Ok(target) if self.is_own(&target) => Err(CreateError::RefusedHost(target.host().to_owned())),
            _ => Ok(()),
        }
    }

    /// The link, if it belongs to this owner. Links of others are reported as missing.
    pub(super) async fn own(&self, code: &str, owner: &str) -> Result<Arc<DetailedLink>, Problem> {
        let found = match Code::new(code) {
            Some(code) => self.shortener.find_detailed(&code).await?,
            None => None,
        };

        found
            .filter(|found| !found.link.is_removed && *found.link.owner == *owner)
            .ok_or_else(no_such)
    }

    /// Removes a link of this owner. With `is_freed`, its name is available again; the link may have been
    /// removed before.
    pub(super) async fn remove(&self, code: &str, owner: &str, is_freed: bool) -> Result<(), Problem> {
        let Some(code) = Code::new(code) else {
            return Err(no_such());
        };

        let is_removed = self.shortener.remove(&code, owner).await?;
        let is_freed = is_freed && self.shortener.free(&code, owner).await?;
        if is_removed || is_freed {
            Ok(())
        } else {
            Err(no_such())
        }
    }

    /// Returns the owner and the address of a request, if it is permitted.
    pub(super) fn permit(&self, request: &Request) -> Result<Permit, Problem> {
        self.access.permit(
            request,
            if is_reading(request.method()) {
                Role::Read
            } else {
                Role::Write
            },
        )
    }

    /// Charges new links to the quota of the owner or, without owners, of the address.
    pub(super) fn may_create(&self, permit: &Permit, links: u32) -> Result<(), Problem> {
        let client = permit.client.map(|client| client.to_string()).unwrap_or_default();
        let key = if self.access.is_open() {
            &*client
        } else {
            &*permit.owner
        };

        match self.creates.try_acquire(key, links)? {
            Decision::Denied { retry_after } => Err(Problem::too_many("too many new links", retry_after)),
            Decision::NeverFits { burst } => {
                let detail = format!("without tokens, at most {burst} links can be created at once");
                Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail))
            }
            Decision::Allowed { .. } => Ok(()),
        }
    }
}

fn no_such() -> Problem {
    Problem::not_found("you have no such link")
}
