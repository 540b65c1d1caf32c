//! The pages on which a browser gets and loses the cookie with the token of its user.
//!
//! A browser without a token is sent to `/login?next=PATH`. The form keeps `next` in a hidden field, and a
//! successful login redirects there.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use url::{Position, Url};

use crate::{
    Access, Problem, PublicUrl,
    page::Text,
    request::{self, field, parameter},
    response::{HandlerResult, html, redirect, with_header},
};

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; \
                                       form-action 'self'; base-uri 'self'; frame-ancestors 'none'";
/// The max size of a submitted form, in bytes.
const MAX_FORM_SIZE: usize = 16 << 10;
/// A longer path to return to is dropped, so that the form stays below its max size.
const MAX_NEXT_LENGTH: usize = 2048;

/// The state of the handlers.
struct Login {
    access: Access,
    title: &'static str,
}

impl Access {
    /// The pages `/login` and `/logout`, where a browser gets and loses the cookie with the token of its
    /// user, and `/login/check`, which responds with 401 if it needs one. `title` is the name of the service.
    pub fn login<S: Clone + Send + Sync + 'static>(&self, title: &'static str) -> Router<S> {
        routes(self, title).with_state(())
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
        .with_state(Arc::new(Login {
            access: access.clone(),
            title,
        }))
}

async fn show_form(State(login): State<Arc<Login>>, uri: Uri) -> Response {
    let next = return_path(login.access.public_url(), parameter(&uri, "next"));
    // A service without tokens needs no login.
    if login.access.is_open() {
        redirect(&next)
    } else {
        login_page(&login, &next, "")
    }
}

async fn go_home(State(login): State<Arc<Login>>) -> Response {
    redirect(&login.access.public_url().base())
}

async fn check_token(State(login): State<Arc<Login>>, request: Request) -> HandlerResult {
    login.access.authenticate(&request)?;
    Ok((StatusCode::NO_CONTENT, [(header::CACHE_CONTROL, "no-store")]).into_response())
}

/// `POST /login`: sets the cookie and redirects if the token is valid, and otherwise shows the form again.
async fn log_in(State(login): State<Arc<Login>>, request: Request) -> HandlerResult {
    let access = &login.access;
    // Each address has a quota of wrong tokens. It is checked before the token is, so that a client without
    // quota cannot tell a right guess from a wrong one.
    let client = access.client(&request);
    access.may_guess(client)?;
    access.check_origin(&request)?;

    let body = request::body(request, MAX_FORM_SIZE).await?;
    // A missing token is treated as a wrong one.
    let token = field(&body, "token").unwrap_or_default();
    let token = token.trim();
    let next = return_path(access.public_url(), field(&body, "next"));

    if access.is_valid_token(token) {
        return Ok(with_header(
            redirect(&next),
            header::SET_COOKIE,
            &access.cookie(token),
        ));
    }

    // Charge the wrong token to the quota.
    access.guessed(client);
    let page = login_page(&login, &next, "<p class=\"bad\">No owner has this token.</p>");
    Ok(Problem::new(StatusCode::FORBIDDEN, "the access token is not valid").finish(page))
}

async fn log_out(State(login): State<Arc<Login>>, request: Request) -> HandlerResult {
    let access = &login.access;
    access.check_origin(&request)?;

    let response = redirect(&format!("{}/login", access.public_url().path()));
    // A cookie without a token deletes the stored one.
    Ok(with_header(response, header::SET_COOKIE, &access.cookie("")))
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

/// The login page. `note` is HTML above the field.
fn login_page(login: &Login, next: &str, note: &str) -> Response {
    // Browsers want a user name beside a password, under which they store it.
    let body = format!(
        "<header><h1>{}</h1></header>\n<form class=\"card\" method=\"post\" action=\"login\">\n{note}\
         <input name=\"user\" value=\"token\" autocomplete=\"username\" hidden>\n\
         <input name=\"next\" value=\"{}\" type=\"hidden\">\n\
         <label for=\"token\">Your token</label>\n\
         <input id=\"token\" name=\"token\" type=\"password\" autocomplete=\"current-password\" required autofocus>\n\
         <p><button>Log in</button></p>\n</form>",
        Text(login.title),
        Text(next),
    );

    html(
        login.access.public_url(),
        CONTENT_SECURITY_POLICY,
        login.title,
        &body,
    )
}
