use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use axum::{
    Router,
    extract::{ConnectInfo, Request, State},
    http::{HeaderValue, Method, StatusCode, header},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use backends::Result;
use parking_lot::Mutex;
use rate_limiter::{Ask, Decision, Limit, Quota, RateLimiter, tower::ClientIp};
use url::Url;

use super::{
    Caller, Problem, PublicUrl, Role, Tokens, login,
    request::{is_reading, text, wants_page},
};

/// Decides who may send a request to a service.
///
/// - With [`Tokens`], a request needs one, in the header `Authorization: Bearer ..` or in the cookie of the
///   [login](Self::login).
/// - A page of another site cannot make a browser change or read anything here.
/// - An address that has tried too many wrong tokens gets no answer for a while, so it does not learn which
///   are right.
///
/// Clones share the counts of guesses.
#[derive(Clone, Debug)]
pub struct Access {
    public: PublicUrl,
    tokens: Tokens,
    guesses: Arc<RateLimiter<rate_limiter::Memory<IpAddr>>>,
    client: ClientIp,
    unlisted: Arc<Unlisted>,
    cookie: &'static str,
}

/// The sender of a permitted request.
#[derive(Clone, Debug)]
pub struct Permit {
    /// The name of the owner of the token; empty if the service has no tokens.
    pub owner: Arc<str>,
    /// The address of the client, if it is known.
    pub client: Option<IpAddr>,
}

/// The callback for clients that look like unlisted proxies, and the addresses that it was called with.
#[derive(Default)]
struct Unlisted {
    report: Option<Box<dyn Fn(IpAddr) + Send + Sync>>,
    reported: Mutex<Vec<IpAddr>>,
}

impl Access {
    /// Lets everyone in who can reach the service, and 60 wrong guesses a minute per address. `cookie` is the
    /// name of the cookie that keeps a token in the browser; services on one host need different names.
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "the quota is valid")]
    #[expect(clippy::unwrap_used, reason = "the quota is valid")]
    pub fn new(public: PublicUrl, cookie: &'static str) -> Self {
        let limit = Limit::token_bucket(Quota::per_minute(60).unwrap()).unwrap();
        Self {
            public,
            tokens: Tokens::default(),
            guesses: Arc::new(RateLimiter::in_memory(limit)),
            client: with_peer(ClientIp::direct()),
            unlisted: Arc::default(),
            cookie,
        }
    }

    /// Lets in only requests with one of these tokens.
    #[must_use]
    pub fn tokens(self, tokens: Tokens) -> Self {
        Self { tokens, ..self }
    }

    /// Limits how many wrong guesses an address may make.
    ///
    /// # Errors
    ///
    /// `Config` for a quota that the rate limiter cannot represent.
    pub fn guesses(self, quota: Quota) -> Result<Self> {
        Ok(Self {
            guesses: Arc::new(RateLimiter::in_memory(Limit::token_bucket(quota)?)),
            ..self
        })
    }

    /// Trusts the header `X-Forwarded-For` of these proxies, given as blocks like `10.0.0.0/8` or as
    /// addresses.
    ///
    /// # Errors
    ///
    /// `Config` for an invalid block.
    pub fn proxies(self, proxies: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        Ok(Self {
            client: with_peer(ClientIp::trusting(proxies)?),
            ..self
        })
    }

    /// Calls `report` once with the address of each client that sends `X-Forwarded-For` and is not among the
    /// [`proxies`](Self::proxies), for at most 16 addresses. If such a client is a proxy, everyone behind it
    /// shares one quota until it is listed.
    #[must_use]
    pub fn on_unlisted_proxy(self, report: impl Fn(IpAddr) + Send + Sync + 'static) -> Self {
        let unlisted = Unlisted {
            report: Some(Box::new(report)),
            reported: Mutex::default(),
        };
        Self {
            unlisted: Arc::new(unlisted),
            ..self
        }
    }

    /// The URL by which the service is reached.
    #[must_use]
    pub const fn public_url(&self) -> &PublicUrl {
        &self.public
    }

    /// Whether there are no tokens, so that anyone who can reach the service may do everything.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.tokens.is_open()
    }

    /// The address that the quotas of a client apply to.
    pub fn client<B>(&self, request: &axum::http::Request<B>) -> Option<IpAddr> {
        if let Some(address) = self.client.unlisted(request) {
            self.unlisted.found(address);
        }
        self.client.of(request)
    }

    /// Returns the sender of a request, if its token has the role.
    ///
    /// # Errors
    ///
    /// 401 without a valid token, 403 without the role or for a request that another site made, 421 for a
    /// foreign host name, and 429 after too many wrong guesses.
    pub fn permit<B>(&self, request: &axum::http::Request<B>, role: Role) -> Result<Permit, Problem> {
        let client = self.client(request);
        self.may_guess(client)?;
        self.came_from_here(request)?;

        if self.is_open() {
            return Ok(Permit {
                owner: Caller::anyone().name,
                client,
            });
        }

        let token = self.token(request);
        match token.and_then(|token| self.tokens.of(token)) {
            Some(caller) if caller.may(role) => Ok(Permit {
                owner: Arc::clone(&caller.name),
                client,
            }),
            Some(_) => {
                let detail = format!("this needs a token with the role {}", role.as_str());
                Err(Problem::new(StatusCode::FORBIDDEN, detail))
            }
            None => {
                if token.is_some() {
                    self.guessed(client);
                }

                Err(Problem::new(
                    StatusCode::UNAUTHORIZED,
                    "this needs the token of an owner",
                ))
            }
        }
    }

    /// Protects routes: requests by `GET` and `HEAD` need the role `reading`, all others the role `changing`.
    /// Handlers find the [`Permit`] among the extensions of the request. A browser without a token is sent to
    /// the [login](Self::login).
    pub fn guard<S: Clone + Send + Sync + 'static>(
        &self,
        routes: Router<S>,
        reading: Role,
        changing: Role,
    ) -> Router<S> {
        routes.layer(from_fn_with_state(
            Arc::new(Guard {
                access: self.clone(),
                reading,
                changing,
            }),
            check,
        ))
    }

    /// The pages `/login` and `/logout`, where a browser gets the cookie with the token of its user. `title`
    /// is the name of the service.
    pub fn login<S: Clone + Send + Sync + 'static>(&self, title: &'static str) -> Router<S> {
        login::routes(self, title).with_state(())
    }

    /// The redirect to the login, for a browser that opens a page.
    fn login_for(&self, request: &Request) -> Option<Response> {
        let is_page = *request.method() == Method::GET && wants_page(request.headers());
        is_page.then(|| login::redirect(&format!("{}/login", self.public.path())))
    }

    /// Refuses every request of an address that has guessed too often.
    ///
    /// # Errors
    ///
    /// 429 with the time to wait.
    #[inline]
    pub fn may_guess(&self, client: Option<IpAddr>) -> Result<(), Problem> {
        let Some(client) = client else { return Ok(()) };
        match self
            .guesses
            .store()
            .try_ask(&client, self.guesses.limit(), Ask::Peek(1))?
            .decision
        {
            Decision::Denied { retry_after } => Err(Problem::too_many("too many wrong guesses", retry_after)),
            _ => Ok(()),
        }
    }

    /// Charges a wrong guess, such as a request with an unknown token, to the quota of the address.
    pub fn guessed(&self, client: Option<IpAddr>) {
        if let Some(client) = client {
            // The result matters only for the next request.
            let _ = self.guesses.try_acquire(&client, 1);
        }
    }

    /// Refuses requests that a page of another site makes a browser send.
    fn came_from_here<B>(&self, request: &axum::http::Request<B>) -> Result<(), Problem> {
        let elsewhere = || {
            Err(Problem::new(
                StatusCode::FORBIDDEN,
                "another site may not send this request",
            ))
        };

        // A foreign name may resolve to this machine (DNS rebinding). Without tokens, only the name tells
        // such a page from our own.
        if self.is_open() && !text(request.headers(), header::HOST).is_none_or(|host| self.is_own_name(host))
        {
            let detail = format!(
                "this service is {}; start it with the public URL that you use",
                self.public.origin()
            );
            return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, detail));
        }

        // A page may read what a WebSocket of any site sends, unlike other responses.
        let is_socket = text(request.headers(), header::UPGRADE).is_some();
        if is_reading(request.method()) && !is_socket {
            return Ok(());
        }

        match (
            request.headers().get("sec-fetch-site"),
            request.headers().get(header::ORIGIN),
        ) {
            (Some(site), _) if site != "same-origin" && site != "none" => elsewhere(),
            // A proxy may have replaced the host by its own name for this service.
            (None, Some(origin)) if *origin != *self.public.origin() && !is_same_host(origin, request) => {
                elsewhere()
            }
            _ => Ok(()),
        }
    }

    /// Whether a header `Host` names the public URL, or something that an attacker cannot point to this
    /// service: an address, or a name of a local network.
    fn is_own_name(&self, host: &str) -> bool {
        let (name, _) = split_port(host);
        let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
        let address = name.trim_start_matches('[').trim_end_matches(']');
        name == self.public.host()
            || !name.contains('.')
            || LOCAL.iter().any(|domain| name.ends_with(domain))
            || address.parse::<IpAddr>().is_ok()
    }

    /// Whether a token belongs to an owner.
    pub(super) fn knows(&self, token: &str) -> bool {
        self.tokens.of(token).is_some()
    }

    /// The cookie that stores a token in the browser, or deletes it if `token` is empty.
    pub(super) fn cookie(&self, token: &str) -> String {
        let secure = if self.public.is_https() { "; Secure" } else { "" };
        let age = if token.is_empty() { 0 } else { 30 * 86_400 };
        let name = self.cookie;
        let path = self.public.base();
        format!("{name}={token}; Path={path}; Max-Age={age}; HttpOnly; SameSite=Strict{secure}")
    }

    fn token<'a, B>(&self, request: &'a axum::http::Request<B>) -> Option<&'a str> {
        if let Some(value) = text(request.headers(), header::AUTHORIZATION) {
            let (scheme, token) = value.split_once(' ')?;
            return scheme.eq_ignore_ascii_case("bearer").then_some(token.trim());
        }

        let cookies = request
            .headers()
            .get_all(header::COOKIE)
            .iter()
            .filter_map(|line| line.to_str().ok());

        let mut pairs = cookies
            .flat_map(|line| line.split(';'))
            .filter_map(|pair| pair.trim().split_once('='));
        pairs
            .find(|(name, _)| *name == self.cookie)
            .map(|(_, token)| token)
    }
}

/// The arguments of [`Access::guard`].
struct Guard {
    access: Access,
    reading: Role,
    changing: Role,
}

/// The middleware of [`Access::guard`]. It is not generic, so it is compiled once for all routers.
async fn check(State(guard): State<Arc<Guard>>, mut request: Request, next: Next) -> Response {
    let role = if is_reading(request.method()) {
        guard.reading
    } else {
        guard.changing
    };

    match guard.access.permit(&request, role) {
        Ok(permit) => {
            request.extensions_mut().insert(permit);
            next.run(request).await
        }
        Err(problem) if problem.status() == StatusCode::UNAUTHORIZED => guard
            .access
            .login_for(&request)
            .unwrap_or_else(|| problem.into_response()),
        Err(problem) => problem.into_response(),
    }
}

impl Unlisted {
    /// Anyone can send the header, so the number of reports is limited.
    const MOST: usize = 16;

    fn found(&self, address: IpAddr) {
        let Some(report) = &self.report else { return };
        let mut reported = self.reported.lock();
        if reported.len() < Self::MOST && !reported.contains(&address) {
            reported.push(address);
            drop(reported);
            report(address);
        }
    }
}

impl fmt::Debug for Unlisted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reported.lock().fmt(f)
    }
}

/// Domains that cannot be registered (RFC 6761, 6762 and 8375; ICANN has reserved `internal`).
const LOCAL: [&str; 4] = [".localhost", ".local", ".home.arpa", ".internal"];

fn with_peer(client: ClientIp) -> ClientIp {
    client.peer(|extensions| Some(extensions.get::<ConnectInfo<SocketAddr>>()?.0.ip()))
}

/// Whether a page was loaded from the host that its form is sent to. A browser omits the default port of the
/// scheme; a proxy may include it.
fn is_same_host<B>(origin: &HeaderValue, request: &axum::http::Request<B>) -> bool {
    let origin = origin.to_str().ok().and_then(|origin| Url::parse(origin).ok());
    let (Some(origin), Some(host)) = (origin, text(request.headers(), header::HOST)) else {
        return false;
    };

    let (name, port) = split_port(host);
    let is_port = match port {
        Some(port) => port.parse().ok() == origin.port_or_known_default(),
        None => origin.port().is_none(),
    };

    is_port
        && origin
            .host_str()
            .is_some_and(|host| host.eq_ignore_ascii_case(name))
}

/// Splits a header `Host` into the host and the port.
fn split_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        // The colons of an IPv6 address are in brackets.
        Some((name, port)) if !port.ends_with(']') => (name, Some(port)),
        _ => (host, None),
    }
}
