//! The pages on which a browser gets and loses the cookie with the token of its user.

use std::sync::Arc;

use axum::{
    Router,
    body::to_bytes,
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};

use super::{
    Access, Problem, Role,
    request::field,
    response::{Answer, html, with_header},
};
use crate::page::Text;

const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; form-action 'self'; \
                      base-uri 'self'; frame-ancestors 'none'";

/// The state of the handlers.
struct Login {
    access: Access,
    title: &'static str,
}

pub(super) fn routes(access: &Access, title: &'static str) -> Router {
    let login = get(show).post(login);
    let logout = get(home).post(logout);

    // People may type a trailing slash.
    Router::new()
        .route("/login", login.clone())
        .route("/login/", login)
        .route("/logout", logout.clone())
        .route("/logout/", logout)
        .with_state(Arc::new(Login {
            access: access.clone(),
            title,
        }))
}

async fn show(State(app): State<Arc<Login>>) -> Response {
    if app.access.is_open() {
        redirect(&app.access.public_url().base())
    } else {
        form(&app.access, app.title, "")
    }
}

async fn home(State(app): State<Arc<Login>>) -> Response {
    redirect(&app.access.public_url().base())
}

async fn logout(State(app): State<Arc<Login>>, request: Request) -> Response {
    let access = &app.access;
    match access.permit(&request, Role::Read) {
        Err(problem) if problem.status() != StatusCode::FORBIDDEN => problem.into_response(),
        _ => with_cookie(
            access,
            redirect(&format!("{}/login", access.public_url().path())),
            "",
        ),
    }
}

async fn login(State(app): State<Arc<Login>>, request: Request) -> Answer {
    const MOST: usize = 16 << 10;

    let access = &app.access;
    let client = access.client(&request);
    access.may_guess(client)?;

    let body = to_bytes(request.into_body(), MOST)
        .await
        .map_err(|_| Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "a token has at most 16 KiB"))?;

    let token = field(&body, "token").unwrap_or_default();
    if access.knows(token.trim()) {
        return Ok(with_cookie(
            access,
            redirect(&access.public_url().base()),
            token.trim(),
        ));
    }

    access.guessed(client);
    let mut response = form(access, app.title, "<p class=\"bad\">No owner has this token.</p>");
    *response.status_mut() = StatusCode::FORBIDDEN;
    Ok(response)
}

/// Redirects to a page after a form, so that the page can be reloaded.
pub(super) fn redirect(path: &str) -> Response {
    // The path of a parsed URL is always a valid header.
    let location = HeaderValue::from_str(path).unwrap_or(HeaderValue::from_static("/"));
    (
        StatusCode::SEE_OTHER,
        [(header::LOCATION, location)],
        [(header::CACHE_CONTROL, "no-store")],
    )
        .into_response()
}

fn with_cookie(access: &Access, response: Response, token: &str) -> Response {
    with_header(response, header::SET_COOKIE, &access.cookie(token))
}

fn form(access: &Access, title: &str, note: &str) -> Response {
    // Browsers want a name beside a password, under which they store it.
    let body = format!(
        "<header><h1>{}</h1></header>\n<form class=\"card\" method=\"post\" action=\"login\">\n{note}\
         <input name=\"user\" value=\"token\" autocomplete=\"username\" hidden>\n\
         <label for=\"token\">Your token</label>\n\
         <input id=\"token\" name=\"token\" type=\"password\" autocomplete=\"current-password\" required autofocus>\n\
         <p><button>Log in</button></p>\n</form>",
        Text(title)
    );

    html(access.public_url(), POLICY, title, &body)
}
