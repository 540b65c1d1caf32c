//! The pages on which a browser logs in with the token of its user, and logs out.
//!
//! A browser without a token is sent to `/login?next=PATH`. The form keeps `next` in a hidden field, and a
//! successful login redirects there.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use maud::{Html, html};
use url::{Position, Url};

use crate::{
    Access, Problem, PublicUrl,
    request::{self, field, parameter},
    response::{self, HandlerResult, redirect},
};

pub(crate) const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; \
                                       form-action 'self'; base-uri 'self'; frame-ancestors 'none'";
/// The max size of a submitted form, in bytes.
const MAX_FORM_SIZE: usize = 16 << 10;
/// A longer path to return to is dropped, so that the form stays below its max size.
const MAX_NEXT_LENGTH: usize = 2048;

/// The state of the handlers.
struct Pages {
    access: Access,
    title: &'static str,
}

impl Access {
    /// The pages `/login` and `/logout`, where a browser begins a login with the token of its user and
    /// ends it, and `/login/check`, which responds with 401 if it needs one. `title` is the name of the service.
    pub fn login<S: Clone + Send + Sync + 'static>(&self, title: &'static str) -> Router<S> {
        routes(self, title).with_state(())
    }

    /// For the header of a page: the button to log out, or the link to log in. Empty without tokens.
    #[must_use]
    pub fn session_control(&self, headers: &HeaderMap) -> Html {
        html! {
            @if self.is_logged_in(headers) {
                form.session method="post" action="logout" data-login-cookie=(self.login_cookie_name()) {
                    button.quiet { "Log out" }
                }
            } @else if self.has_tokens() {
                a.session href="login" { "Log in" }
            }
        }
    }
}

/// Not generic, so that it is compiled once for all routers.
fn routes(access: &Access, title: &'static str) -> Router {
    let login = get(show_form).post(log_in);
    let logout = get(go_home).post(log_out);

    // People may type a trailing slash.
    Router::new()
        .route("/login", login.clone())
        .route("/login/", login)
        .route("/login/check", get(check_token))
        .route("/logout", logout.clone())
        .route("/logout/", logout)
        .with_state(Arc::new(Pages {
            access: access.clone(),
            title,
        }))
}

async fn show_form(State(pages): State<Arc<Pages>>, uri: Uri) -> Response {
    let next = return_path(pages.access.public_url(), parameter(&uri, "next"));
    if pages.access.has_tokens() {
        login_page(&pages, &next, None)
    } else {
        redirect(&next)
    }
}

async fn go_home(State(pages): State<Arc<Pages>>) -> Response {
    redirect(&pages.access.public_url().base())
}

async fn check_token(State(pages): State<Arc<Pages>>, request: Request) -> HandlerResult {
    pages.access.authenticate(&request)?;
    Ok((StatusCode::NO_CONTENT, [(header::CACHE_CONTROL, "no-store")]).into_response())
}

/// `POST /login`: sets the cookie and redirects if the token is valid, and otherwise shows the form again.
async fn log_in(State(pages): State<Arc<Pages>>, request: Request) -> HandlerResult {
    let access = &pages.access;
    // Each address has a quota of wrong tokens. It is checked before the token is, so that a client without
    // quota cannot tell a right guess from a wrong one.
    let client = access.client(&request);
    access.may_guess(client)?;
    access.check_origin(&request)?;

    let headers = request.headers().clone();
    let body = request::body(request, MAX_FORM_SIZE).await?;
    // A missing token is treated as a wrong one.
    let token = field(&body, "token").unwrap_or_default();
    let token = token.trim();
    let next = return_path(access.public_url(), field(&body, "next"));

    if access.is_valid_token(token) {
        // If the end of the previous login cannot be stored now, it is stored later.
        let _ = access.end_login(&headers).await;
        return Ok(with_cookies(access, Some(token), redirect(&next)));
    }

    // Charge the wrong token to the quota.
    access.guessed(client);
    let page = login_page(&pages, &next, Some("No owner has this token."));
    Ok(Problem::new(StatusCode::FORBIDDEN, "the access token is not valid").finish(page))
}

async fn log_out(State(pages): State<Arc<Pages>>, request: Request) -> HandlerResult {
    let access = &pages.access;
    access.check_origin(&request)?;

    let (head, _) = request.into_parts();
    let response = match access.end_login(&head.headers).await {
        Ok(()) => redirect(&format!("{}/login", access.public_url().path())),
        Err(_) => {
            let detail = "this browser is logged out, but the storage does not answer; the logout will be stored when \
                          it does, unless the service is restarted first";
            access.error_page(&head.headers, &Problem::unavailable(detail))
        }
    };
    Ok(with_cookies(access, None, response))
}

/// Makes a response begin a login with `token`, or delete the cookies if there is none.
fn with_cookies(access: &Access, token: Option<&str>, mut response: Response) -> Response {
    // The path of a parsed URL is always valid in a header.
    for cookie in access.cookies(token).into_iter().flat_map(HeaderValue::try_from) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}

/// The path to go to after the login: `next` if it is a page of this service, and else the home page. Anyone
/// can make a link with any `next`, so it must not lead to another site.
fn return_path(public: &PublicUrl, next: Option<String>) -> String {
    match next.and_then(|next| resolve_within_service(public, &next)) {
        // The path, the query and the fragment.
        Some(url) => url[Position::BeforePath..].to_owned(),
        None => public.base(),
    }
}

/// The URL that a browser makes of `path`; `None` unless it belongs to this service.
fn resolve_within_service(public: &PublicUrl, path: &str) -> Option<Url> {
    if !path.starts_with('/') || path.len() > MAX_NEXT_LENGTH {
        return None;
    }

    // Like a browser, `join` reads `/\host` as `//host`, and removes `..`.
    let url = Url::parse(public.as_str()).ok()?.join(path).ok()?;
    let is_same_origin = url.origin().ascii_serialization() == public.origin();
    let is_below_base = url.path().starts_with(&public.base());
    // In a redirect, `//host` would name another site.
    let looks_like_host = url.path().starts_with("//");

    (is_same_origin && is_below_base && !looks_like_host).then_some(url)
}

/// The login page, with an `error` above the field.
fn login_page(pages: &Pages, next: &str, error: Option<&str>) -> Response {
    let body = html! {
        header { h1 { (pages.title) } }
        form.card method="post" action="login" {
            @if let Some(error) = error { p.bad { (error) } }
            // Browsers want a user name beside a password, under which they store it.
            input name="user" value="token" autocomplete="username" hidden;
            input name="next" value=(next) type="hidden";
            label for="token" { "Your token" }
            input #token name="token" type="password" autocomplete="current-password" required autofocus;
            p { button { "Log in" } }
        }
    };

    response::html(
        pages.access.public_url(),
        CONTENT_SECURITY_POLICY,
        pages.title,
        &body,
    )
}
