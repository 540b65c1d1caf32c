//! Web pages and an HTTP API.
//!
//! | path | |
//! |---|---|
//! | `/CODE` | redirects to the URL |
//! | `/CODE+` | shows where the link leads, without a redirect |
//! | `/` | creates links, and lists those of the owner |
//! | `/stats/CODE` | the clicks on a link by time and referrer |
//! | `/api/..` | the API; `/openapi.json` describes it |
//! | `/health` | whether the store is available |
//!
//! The public URL of the service may have a path, such as `https://example.com/go`. Pages and redirects
//! include it; a proxy removes it from the requests that [`Service::router`] gets.
//!
//! Without [`Owners`], anyone who can reach the service may create, see and remove all links. With them,
//! everything except redirects and previews requires a token: in the header `Authorization: Bearer ..`, or
//! entered once on a page, which keeps it in a cookie. An owner sees its own links; the role `operate` also
//! sees those of others, with the query `owner=NAME` or `all=true`.
//!
//! [`Service::guesses`] limits how often an address may request unknown codes. Beyond the limit, all its
//! requests are refused for a while, so it does not learn which codes exist.
//!
//! # Which visits count
//!
//! Bots are counted separately: the crawlers, previews and HTTP libraries that the crate `iscrawl` lists, and
//! requests without a `User-Agent`. `HEAD` requests, prefetches, and visitors who send `DNT: 1`, `Sec-GPC: 1`
//! or the query `notrack` are not counted.

use std::{net::IpAddr, sync::Arc};

use axum::{
    Router,
    http::{HeaderValue, StatusCode},
    middleware::map_response_with_state,
    routing::MethodRouter,
};
use backends::{ErrorKind, Result};
use rate_limiter::{Limit, Quota, RateLimiter};
use service::{Access, Problem, PublicUrl, openapi::refuse_misleading_parameters};
use tokio::sync::Mutex;
use url::Url;

use super::{Code, CreateError, Shortener, Target};

mod access;
mod api;
mod bots;
mod export;
mod import;
mod pages;
mod plot;
mod qr;
mod statistics;
mod visit;

pub use export::Export;
pub use import::{ImportOptions, ImportReport, Imported, LineMessage, UsedColumn};
/// The owners who may create links, each with secret tokens.
pub use service::Tokens as Owners;
/// How an import reads dates like `03/04/2024`.
pub use service::table::DateOrder;

/// The HTTP service of a [`Shortener`].
///
/// ```
/// use url_shortener::{Key, Memory, Numbering, Shortener, http::Service};
///
/// let shortener = Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build();
/// let router: axum::Router = Service::new(shortener, "https://sho.rt")?.router();
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Debug)]
#[must_use]
pub struct Service {
    shortener: Shortener,
    access: Access,
    /// Limits how many links each owner creates.
    create_limiter: RateLimiter<rate_limiter::Memory<String>>,
    redirect: Redirect,
    /// Imports run one at a time: each holds its file in memory, and two of one file would both add its
    /// clicks.
    import_lock: Mutex<()>,
}

/// The status code of redirects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Redirect {
    /// 302 Found. Browsers request it each time, so every click counts, and a removed link stops working at
    /// once.
    #[default]
    Found,
    /// 301 Moved Permanently, for search engines that should credit the target. Browsers request it again
    /// after 90 s.
    Moved,
    /// 307 Temporary Redirect. It differs from 302 in that a submitted form is sent on.
    Temporary,
    /// 308 Permanent Redirect. It differs from 301 in that a submitted form is sent on.
    Permanent,
}

/// The state of the router.
type App = Arc<Service>;

/// The largest body of a request, except for an import.
const MAX_BODY_BYTES: usize = 64 << 10;

/// The cookie that keeps a token in the browser.
pub const COOKIE: &str = "short-token";

impl Service {
    /// Serves `shortener`, whose short URLs begin with `base_url`, such as `https://sho.rt` or
    /// `https://example.com/go`.
    ///
    /// By default, an owner may create 600 links a minute, and an address may request 60 unknown codes a
    /// minute. Links to `base_url` itself are refused, since they could form a loop.
    ///
    /// # Errors
    ///
    /// [`Config`](backends::ErrorKind::Config) if `base_url` is not a URL of `http` or `https`, or has more
    /// than a host and a path.
    pub fn new(shortener: Shortener, base_url: &str) -> Result<Self> {
        Ok(Self::with_access(
            shortener,
            Access::new(PublicUrl::parse(base_url)?, COOKIE),
        ))
    }

    /// Serves `shortener` to those whom `access` lets in. Its public URL is the beginning of the short URLs.
    #[expect(clippy::missing_panics_doc, reason = "the quota is valid")]
    #[expect(clippy::unwrap_used, reason = "the quota is valid")]
    pub fn with_access(shortener: Shortener, access: Access) -> Self {
        let limit = Limit::token_bucket(Quota::per_minute(600).unwrap()).unwrap();
        Self {
            shortener,
            access,
            create_limiter: RateLimiter::in_memory(limit),
            redirect: Redirect::default(),
            import_lock: Mutex::new(()),
        }
    }

    /// The host of a base URL. Pass it to [`Builder::refuse`](super::Builder::refuse) to refuse links to its
    /// subdomains as well.
    ///
    /// # Errors
    ///
    /// [`Config`](backends::ErrorKind::Config) if `base_url` is not a URL of `http` or `https`, or has more
    /// than a host and a path.
    pub fn host(base_url: &str) -> Result<String> {
        Ok(PublicUrl::parse(base_url)?.host().to_owned())
    }

    /// Restricts the service to these owners, who see and remove only their own links.
    pub fn owners(self, owners: Owners) -> Self {
        Self {
            access: self.access.tokens(owners),
            ..self
        }
    }

    /// Limits how many links an owner may create. Without owners, the limit applies to each address.
    ///
    /// # Errors
    ///
    /// [`Config`](backends::ErrorKind::Config) for a quota that the rate limiter cannot represent.
    pub fn creates(self, quota: Quota) -> Result<Self> {
        Ok(Self {
            create_limiter: RateLimiter::in_memory(Limit::token_bucket(quota)?),
            ..self
        })
    }

    /// Limits how many unknown codes and wrong tokens an address may try.
    ///
    /// # Errors
    ///
    /// [`Config`](backends::ErrorKind::Config) for a quota that the rate limiter cannot represent.
    pub fn guesses(self, quota: Quota) -> Result<Self> {
        Ok(Self {
            access: self.access.guesses(quota)?,
            ..self
        })
    }

    /// Trusts the header `X-Forwarded-For` of these proxies, given as blocks like `10.0.0.0/8` or as
    /// addresses.
    ///
    /// # Errors
    ///
    /// [`Config`](backends::ErrorKind::Config) for an invalid block.
    pub fn proxies(self, proxies: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        Ok(Self {
            access: self.access.proxies(proxies)?,
            ..self
        })
    }

    /// Calls `report` once with the address of each client that sends `X-Forwarded-For` and is not among the
    /// [`proxies`](Self::proxies), for at most 16 addresses. If such a client is a proxy, everyone behind it
    /// shares one quota until it is listed.
    pub fn on_unlisted_proxy(self, report: impl Fn(IpAddr) + Send + Sync + 'static) -> Self {
        Self {
            access: self.access.on_unlisted_proxy(report),
            ..self
        }
    }

    /// Sets the status code of redirects.
    pub fn redirect(self, redirect: Redirect) -> Self {
        Self { redirect, ..self }
    }

    /// The router. It needs the addresses of clients: serve it with
    /// `into_make_service_with_connect_info::<SocketAddr>()`.
    pub fn router(self) -> Router {
        let app = Arc::new(self);

        let mut router = Router::new();
        for (path, route) in pages::routes().into_iter().chain(api::routes()) {
            // People may type a trailing slash.
            if path != "/" {
                router = router.route(&format!("{path}/"), route.clone());
            }
            router = router.route(path, route);
        }

        // `api::DESCRIPTION` is the OpenAPI document, which lists the known parameters. The fallback takes
        // any path without a route for a code. `show_problem` turns the errors of pages into HTML.
        refuse_misleading_parameters(router, api::DESCRIPTION)
            .fallback(visit::visit)
            .merge(app.access.login("Short URLs"))
            .layer(map_response_with_state(Arc::clone(&app), pages::show_problem))
            .with_state(app)
    }

    fn public_url(&self) -> &PublicUrl {
        self.access.public_url()
    }

    /// The short URL of a code: `https://sho.rt/CODE`.
    fn short_url(&self, code: &Code) -> String {
        format!("{}/{code}", self.public_url())
    }

    /// The short URL without its scheme: `sho.rt/CODE`.
    fn display_url(&self, code: &Code) -> String {
        let url = self.short_url(code);
        url.split_once("://").map_or("", |(_, rest)| rest).to_owned()
    }

    /// Whether a link would lead back to this service: to the host and port of the public URL, and to its
    /// path or below.
    fn is_own_url(&self, target: &Target<'_>) -> bool {
        let public_url = self.public_url();
        let (Ok(parsed_target), Ok(parsed_public)) =
            (Url::parse(target.as_str()), Url::parse(public_url.as_str()))
        else {
            return false;
        };

        // `example.com.` is the same host as `example.com`.
        let host = target.host();
        let is_same_host = host.strip_suffix('.').unwrap_or(host) == public_url.host();
        let is_same_port = custom_port(&parsed_target) == custom_port(&parsed_public);
        let is_within_path = match parsed_target.path().strip_prefix(public_url.path()) {
            Some(subpath) => subpath.is_empty() || subpath.starts_with('/'),
            None => false,
        };

        is_same_host && is_same_port && is_within_path
    }
}

/// The port of a URL, unless it is the default one of `http` or `https`.
fn custom_port(url: &Url) -> Option<u16> {
    url.port().filter(|port| !matches!(port, 80 | 443))
}

/// A path and its handlers.
type Route = (&'static str, MethodRouter<App>);

impl Redirect {
    const fn status(self) -> StatusCode {
        match self {
            Self::Found => StatusCode::FOUND,
            Self::Moved => StatusCode::MOVED_PERMANENTLY,
            Self::Temporary => StatusCode::TEMPORARY_REDIRECT,
            Self::Permanent => StatusCode::PERMANENT_REDIRECT,
        }
    }

    /// Shared caches must not store redirects, since that would hide clicks.
    const fn cache_control(self) -> HeaderValue {
        match self {
            Self::Found | Self::Temporary => HeaderValue::from_static("private, max-age=0"),
            Self::Moved | Self::Permanent => HeaderValue::from_static("private, max-age=90"),
        }
    }
}

impl From<CreateError> for Problem {
    fn from(error: CreateError) -> Self {
        let status = match error {
            CreateError::Store(error) if error.kind() == ErrorKind::Unsupported => {
                return Self::new(StatusCode::NOT_IMPLEMENTED, error.to_string());
            }
            CreateError::Store(error) => return error.into(),
            // Only a taken alias is a conflict. The other errors are mistakes in the request.
            CreateError::AliasTaken => StatusCode::CONFLICT,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };

        Self::new(status, error.to_string())
    }
}
