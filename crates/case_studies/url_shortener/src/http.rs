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
//! Without [tokens](Access::tokens), only this machine may create, see and remove links. With them,
//! everything except redirects and previews requires a token: in the header `Authorization: Bearer ..`, or
//! entered once on the login page. An owner sees its own links; the role `operate` also
//! sees and changes those of others, with the query `owner=NAME` or `all=true`.
//!
//! [`Access::guesses`] limits how often an address may request unknown codes. Beyond the limit, all its
//! requests are refused for a while, so it does not learn which codes exist.
//!
//! # Which visits count
//!
//! Bots are counted separately: the crawlers, previews and HTTP libraries that the crate `iscrawl` lists, and
//! requests without a `User-Agent`. `HEAD` requests, prefetches, and visitors who send `DNT: 1`, `Sec-GPC: 1`
//! or the query `notrack` are not counted.

use std::sync::Arc;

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
pub use import::{ImportOptions, ImportReport, LineMessage, UsedColumn};
/// How an import reads dates like `03/04/2024`.
pub use table::DateOrder;

/// The HTTP service of a [`Shortener`].
///
/// ```
/// use service::{Access, PublicUrl, Tokens};
/// use url_shortener::{Key, Memory, Numbering, Shortener, http::{COOKIE, Service}};
///
/// let shortener = Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build();
/// let access = Access::new(PublicUrl::parse("https://sho.rt")?, COOKIE).tokens(Tokens::parse("ann 6fd1c0a8f1e94d0b")?);
/// let router: axum::Router = Service::new(shortener, access).router();
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Debug)]
#[must_use]
pub struct Service {
    shortener: Shortener,
    access: Access,
    /// Limits how many links each owner creates.
    create_limiter: RateLimiter<rate_limiter::Memory<Vec<u8>>>,
    redirect: Redirect,
    /// Imports run one at a time: each holds its file in memory, and two of one file would both add its
    /// clicks.
    import_lock: Arc<Mutex<()>>,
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

/// The cookie that keeps a login in the browser.
pub const COOKIE: &str = "short-token";

impl Service {
    /// Serves `shortener` to those whom `access` lets in. Its public URL is the beginning of the short URLs.
    ///
    /// By default, an owner may create 600 links a minute. Links to the public URL itself are refused, since they
    /// could form a loop. To refuse links to its subdomains as well, pass its host to
    /// [`Builder::refuse`](super::Builder::refuse).
    #[expect(clippy::missing_panics_doc, reason = "the quota is valid")]
    #[expect(clippy::unwrap_used, reason = "the quota is valid")]
    pub fn new(shortener: Shortener, access: Access) -> Self {
        let limit = Limit::token_bucket(Quota::per_minute(600).unwrap()).unwrap();
        Self {
            shortener,
            access,
            create_limiter: RateLimiter::in_memory(limit),
            redirect: Redirect::default(),
            import_lock: Arc::default(),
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

    /// Sets the status code of redirects.
    pub fn redirect(self, redirect: Redirect) -> Self {
        Self { redirect, ..self }
    }

    /// The router. It needs the addresses of clients: serve it with
    /// `into_make_service_with_connect_info::<SocketAddr>()`.
    pub fn router(self) -> Router {
        let app = Arc::new(self);

        // The layers that turn errors into HTML copy the headers of requests, so they do not wrap redirects.
        let show_problem = map_response_with_state(Arc::clone(&app), pages::show_problem);
        let pages = router_of(pages::routes()).route_layer(show_problem);
        let router = pages.merge(router_of(api::routes()));

        // `api::DESCRIPTION` is the OpenAPI document, which lists the known parameters. The fallback takes
        // any path without a route for a code.
        let router = refuse_misleading_parameters(router, api::DESCRIPTION)
            .merge(app.access.login("Short URLs"))
            .method_not_allowed_fallback(method_not_allowed);
        app.access
            .show_problems(router)
            .fallback(visit::visit)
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

    /// The code in a short URL of this service, or in the URL of its preview. The scheme may be missing.
    fn code_in(&self, short_url: &str) -> Option<Code> {
        let without_scheme = short_url.split_once("://").map_or(short_url, |(_, rest)| rest);
        let url = Url::parse(&format!("https://{without_scheme}")).ok()?;

        let name = path_within(self.public_url(), &url)?.trim_matches('/');
        Code::new(name.strip_suffix('+').unwrap_or(name))
    }
}

fn router_of(routes: Vec<Route>) -> Router<App> {
    let mut router = Router::new();
    for (path, route) in routes {
        // People may type a trailing slash.
        if path != "/" {
            router = router.route(&format!("{path}/"), route.clone());
        }
        router = router.route(path, route);
    }

    router
}

async fn method_not_allowed() -> Problem {
    Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "see the header Allow for the methods of this path",
    )
}

/// Refuses a link that leads back to the service at `public_url`, since it could form a loop.
fn refuse_loop(public_url: &PublicUrl, target: &Target<'_>) -> Result<(), CreateError> {
    if is_own_url(public_url, target) {
        return Err(CreateError::RefusedHost(target.host().to_owned()));
    }
    Ok(())
}

/// Whether a link leads to the host and port of the public URL, and to its path or below.
fn is_own_url(public_url: &PublicUrl, target: &Target<'_>) -> bool {
    // Comparing the host first saves parsing nearly every URL.
    is_own_host(public_url, target.host())
        && Url::parse(target.as_str()).is_ok_and(|url| path_within(public_url, &url).is_some())
}

fn is_own_host(public_url: &PublicUrl, host: &str) -> bool {
    // `example.com.` is the same host as `example.com`.
    host.strip_suffix('.').unwrap_or(host) == public_url.host()
}

/// The part of the path of `url` that follows the public URL; `None` if it leads elsewhere.
fn path_within<'a>(public_url: &PublicUrl, url: &'a Url) -> Option<&'a str> {
    let public_port = custom_port(&Url::parse(public_url.as_str()).ok()?);
    if !is_own_host(public_url, url.host_str()?) || custom_port(url) != public_port {
        return None;
    }

    let subpath = url.path().strip_prefix(public_url.path())?;
    (subpath.is_empty() || subpath.starts_with('/')).then_some(subpath)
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
