//! Who may see and change which links, for both the API and the pages.
//!
//! A request concerns the links of the owner of its token. With the role `operate`, the query may choose
//! others: `owner=NAME` those of another owner, `owner=` those without one, and `all=true` all links.

use std::sync::Arc;

use axum::{
    extract::Request,
    http::{StatusCode, Uri},
};
use rate_limiter::Decision;
use service::{
    Permit, Problem, Role,
    list::{Listing, Query},
    request::{is_reading, parameter},
};

use super::{Service, refuse_loop};
use crate::{Code, CreateError, CreateRequest, Created, DetailedLink, Edit, Link, Target};

/// The links that a permitted request concerns.
#[derive(Clone, Debug)]
pub(super) struct Scope {
    /// The sender of the request.
    pub(super) permit: Permit,
    /// The owner of the links: the sender, unless the query names another.
    pub(super) owner: Arc<str>,
    /// Whether a list or a file has the links of all owners.
    pub(super) is_all: bool,
}

impl Scope {
    /// The query parameter that chooses these links; `None` for those of the sender.
    pub(super) fn parameter(&self) -> Option<(&'static str, &str)> {
        if self.is_all {
            Some(("all", "true"))
        } else if self.owner != self.permit.owner {
            Some(("owner", &self.owner))
        } else {
            None
        }
    }
}

impl Service {
    /// Checks the token of a request: reading needs the role `read`, anything else `write`. The links of
    /// others need `operate`, which is enough to read them.
    pub(super) fn authorize(&self, request: &Request) -> Result<Scope, Problem> {
        let chosen_owner = parameter(request.uri(), "owner");
        let is_all = flag(request.uri(), "all")?;
        let needs_operator = is_all || chosen_owner.is_some();

        if is_all && chosen_owner.is_some() {
            return Err(Problem::bad_request(
                "the parameters owner and all cannot be used together",
            ));
        }

        // To change the links of others, a token needs both roles: `write` here, and `operate` below.
        let is_read_only = is_reading(request.method());
        if needs_operator && !is_read_only {
            self.access.permit(request, Role::Write)?;
        }

        let role = if needs_operator {
            Role::Operate
        } else if is_read_only {
            Role::Read
        } else {
            Role::Write
        };
        let permit = self.access.permit(request, role)?;

        Ok(Scope {
            owner: chosen_owner.map_or_else(|| Arc::clone(&permit.owner), Arc::from),
            permit,
            is_all,
        })
    }

    /// The scope that contains a link, if the sender of a request is its owner or an operator.
    pub(super) fn scope_of(&self, link: &Link, request: &Request) -> Option<Scope> {
        let permit = match self.access.permit(request, Role::Read) {
            Ok(permit) if *permit.owner == *link.owner => permit,
            _ => self.access.permit(request, Role::Operate).ok()?,
        };

        Some(Scope {
            permit,
            owner: Arc::from(&*link.owner),
            is_all: false,
        })
    }

    /// Charges a new link to the quota of the sender.
    pub(super) fn charge_quota(&self, permit: &Permit) -> Result<(), Problem> {
        match self
            .create_limiter
            .try_acquire(self.quota_key(permit).as_bytes(), 1)?
        {
            Decision::Allowed { .. } => Ok(()),
            Decision::Denied { retry_after } => Err(Problem::too_many(
                "too many links were created in a short time",
                retry_after,
            )),
            Decision::NeverFits { .. } => Err(Problem::new(
                StatusCode::FORBIDDEN,
                "the quota allows no new links",
            )),
        }
    }

    /// The most new links in an uploaded file, if the quota applies. It does where strangers can upload, for whom a file
    /// would otherwise be a way around it.
    pub(super) fn import_limit(&self) -> Option<u64> {
        let quota = self.create_limiter.limit().parts().next()?.quota();
        self.access.is_open_to_everyone().then_some(quota.burst())
    }

    /// Charges the new links of a file to the quota of the sender. A dry run fails alike, but takes nothing.
    pub(super) async fn charge_import(
        &self,
        permit: &Permit,
        links: u64,
        is_dry_run: bool,
    ) -> Result<(), Problem> {
        const REMEDY: &str = "use the command `patterns url-shortener import`, which has no limit, or start \
             the service with a higher --create-quota";

        let key = self.quota_key(permit);
        let cost = u32::try_from(links).unwrap_or(u32::MAX);
        let decision = if is_dry_run {
            self.create_limiter.peek(key, cost).await?
        } else {
            self.create_limiter.try_acquire(key.as_bytes(), cost)?
        };

        match decision {
            Decision::Allowed { .. } => Ok(()),
            Decision::Denied { retry_after } => {
                let what =
                    format!("the file has {links} new links, more than are left of the quota ({REMEDY})");
                Err(Problem::too_many(&what, retry_after))
            }
            // Waiting would not help.
            Decision::NeverFits { burst } => {
                let detail = format!(
                    "the file has {links} new links, but a service that is open to everyone takes at most {burst} at once; {REMEDY}"
                );
                Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail))
            }
        }
    }

    /// Whose quota a request uses: that of its owner or, without tokens, of its address.
    fn quota_key(&self, permit: &Permit) -> String {
        if self.access.has_tokens() {
            permit.owner.to_string()
        } else {
            // Clients whose address is unknown share the quota of the empty key.
            permit.client.map(|client| client.to_string()).unwrap_or_default()
        }
    }

    /// Creates a link, unless it would lead back to this service.
    pub(super) async fn create(
        &self,
        request: CreateRequest<'_>,
        details: Edit<'_>,
    ) -> Result<Created, CreateError> {
        self.refuse_own_url(request.url)?;
        self.shortener.create_and_edit(request, details).await
    }

    /// Changes a link of this owner, unless it would lead back to this service.
    pub(super) async fn change(
        &self,
        code: &str,
        owner: &str,
        edit: Edit<'_>,
    ) -> Result<Arc<DetailedLink>, Problem> {
        if let Some(url) = edit.url {
            self.refuse_own_url(url)?;
        }

        let code = Code::new(code).ok_or_else(no_such_link)?;
        let is_changed = self.shortener.change(&code, owner, edit).await?;
        if !is_changed {
            return Err(no_such_link());
        }

        self.find_owned(code.as_str(), owner).await
    }

    /// Refuses a URL of this service, which could form a loop. The shortener checks everything else.
    fn refuse_own_url(&self, url: &str) -> Result<(), CreateError> {
        match Target::new(url) {
            Ok(target) => refuse_loop(self.public_url(), &target),
            Err(_) => Ok(()),
        }
    }

    /// The link, if it belongs to this owner. Links of others are reported as missing.
    pub(super) async fn find_owned(&self, code: &str, owner: &str) -> Result<Arc<DetailedLink>, Problem> {
        let code = Code::new(code).ok_or_else(no_such_link)?;
        let found = self.shortener.find_detailed(&code).await?;

        found
            .filter(|found| !found.link.is_removed && *found.link.owner == *owner)
            .ok_or_else(no_such_link)
    }

    /// Removes a link of this owner. With `frees_name`, its name is available again; the link may have been
    /// removed before.
    pub(super) async fn remove(&self, code: &str, owner: &str, frees_name: bool) -> Result<(), Problem> {
        let code = Code::new(code).ok_or_else(no_such_link)?;
        let is_removed = self.shortener.remove(&code, owner).await?;
        let is_freed = frees_name && self.shortener.free(&code, owner).await?;

        if is_removed || is_freed {
            Ok(())
        } else {
            Err(no_such_link())
        }
    }

    /// The page of the links of a scope that `query` asks for. A short URL as its text finds that link.
    pub(super) async fn list(
        &self,
        scope: &Scope,
        query: &Query,
    ) -> Result<Listing<Arc<DetailedLink>, String>, Problem> {
        let invalid_cursor = || Problem::bad_request("the parameter `after` must be the code of a link");
        let after = query.after.as_deref();
        let after = after
            .map(|code| Code::new(code).ok_or_else(invalid_cursor))
            .transpose()?;

        let links = match self.find_by_short_url(scope, &query.text).await? {
            Some(found) if after.is_none() => vec![found],
            // One more link shows whether another page follows.
            _ => {
                self.search(scope, &query.text, after.as_ref(), query.limit + 1)
                    .await?
            }
        };
        Ok(Listing::cut(links, query.limit, |found| {
            found.link.code.to_string()
        }))
    }

    /// The link of a scope that has `text` as its short URL.
    async fn find_by_short_url(
        &self,
        scope: &Scope,
        text: &str,
    ) -> Result<Option<Arc<DetailedLink>>, Problem> {
        let Some(code) = self.code_in(text) else {
            return Ok(None);
        };

        let found = self.shortener.find_detailed(&code).await?;
        Ok(found
            .filter(|found| !found.link.is_removed && (scope.is_all || *found.link.owner == *scope.owner)))
    }

    /// Up to `limit` links of a scope that contain `text`, and that follow the link `after`. They are listed
    /// owner by owner, and the newest first.
    async fn search(
        &self,
        scope: &Scope,
        text: &str,
        mut after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>, Problem> {
        if !scope.is_all {
            return Ok(self.shortener.search(&scope.owner, text, after, limit).await?);
        }

        let mut owners = self.shortener.owners().await?;
        if let Some(code) = after {
            let Some(last) = self.shortener.find(code).await? else {
                return Ok(Vec::new());
            };

            // Owners are sorted, so the list continues with the owner of that link. If that owner has no
            // links left, it continues with the newest link of the next owner.
            owners.retain(|owner| *owner >= last.owner);
            if owners.first() != Some(&last.owner) {
                after = None;
            }
        }

        let mut links = Vec::new();
        for owner in owners {
            if links.len() >= limit {
                break;
            }

            let page = self
                .shortener
                .search(&owner, text, after, limit - links.len())
                .await?;
            links.extend(page);

            // The list of the next owner starts at its newest link.
            after = None;
        }

        Ok(links)
    }

    /// Gives all links of `from` to `to`, as [`Shortener::reassign`](crate::Shortener::reassign) does, and
    /// returns their number.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// 422 if no token could have the owner `to`. 404 if `from` has no links, since its name is then probably
    /// mistyped. 503 if the store fails.
    pub async fn reassign(&self, from: &str, to: &str) -> Result<u64, Problem> {
        // The file of tokens separates names by white space, and starts comments with `#`.
        let has_separator = to.contains(|c: char| c.is_whitespace() || c.is_control() || c == '#');
        let is_valid_name = to.len() <= 255 && !has_separator;

        if !is_valid_name || from == to {
            let detail = "the new owner must be a different name, spelled as in the tokens file";
            return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail));
        }

        match self.shortener.reassign(from, to).await? {
            0 => Err(Problem::not_found("this owner has no links")),
            count => Ok(count),
        }
    }
}

/// The value of a query parameter that takes `true` or `false`; `false` if it is missing.
pub(super) fn flag(uri: &Uri, name: &str) -> Result<bool, Problem> {
    match parameter(uri, name).as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(Problem::bad_request(format!("{name} must be true or false"))),
    }
}

fn no_such_link() -> Problem {
    Problem::not_found("you have no such link")
}
