//! Shows errors to people as pages, and leaves them as JSON for programs.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderMap, Method, StatusCode, Uri, header},
    middleware::{Next, from_fn_with_state},
    response::Response,
};
use maud::html;

use crate::{
    Access, Problem,
    login::CONTENT_SECURITY_POLICY,
    request::{has_type, wants_page},
    response,
};

/// What an error page needs of a request for a page.
pub(crate) struct PageRequest {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
}

impl PageRequest {
    /// `None` for the request of a program.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        wants_page(request.headers()).then(|| {
            // A page depends only on who is logged in. All headers would be copied for each redirect.
            let mut headers = HeaderMap::new();
            for name in [header::AUTHORIZATION, header::COOKIE] {
                for value in request.headers().get_all(&name) {
                    headers.append(&name, value.clone());
                }
            }

            Self {
                method: request.method().clone(),
                uri: request.uri().clone(),
                headers,
            }
        })
    }

    /// Replaces an error by a page, unless it is one. Other responses pass.
    pub(crate) fn show(self, access: &Access, mut response: Response) -> Response {
        let status = response.status();
        if !status.is_client_error() && !status.is_server_error() {
            return response;
        }

        let problem = match response.extensions_mut().remove::<Problem>() {
            Some(problem) => problem,
            // axum responds without a body, or in plain text.
            None if !response.headers().contains_key(header::CONTENT_TYPE)
                || has_type(response.headers(), "text/plain") =>
            {
                Problem::new(status, describe(status))
            }
            None => return response,
        };
        if status == StatusCode::UNAUTHORIZED && self.method == Method::GET {
            return access.login_redirect(&self.uri);
        }

        // Headers such as `Allow` stay.
        let (mut parts, _) = response.into_parts();
        let (page, body) = access.error_page(&self.headers, &problem).into_parts();
        parts.headers.remove(header::CONTENT_LENGTH);
        parts.headers.extend(page.headers);
        Response::from_parts(parts, body)
    }
}

impl Access {
    /// Makes `routes` respond to a browser that [asks for a page](wants_page) with an
    /// [error page](Self::error_page) instead of JSON, and with the login if it needs a token. This covers each
    /// [`Problem`], and the errors of axum itself. Call it last, so that it covers the fallback too.
    pub fn show_problems<S: Clone + Send + Sync + 'static>(&self, routes: Router<S>) -> Router<S> {
        routes.layer(from_fn_with_state(Arc::new(self.clone()), show_problem))
    }

    /// A problem as a page, with its status. `headers` are those of the request.
    #[must_use]
    pub fn error_page(&self, headers: &HeaderMap, problem: &Problem) -> Response {
        let body = html! {
            header { h1 { (problem.title()) } (self.session_control(headers)) }
            // The script of a form shows the text of this element.
            p.card #problem { (problem.detail()) }
            p { a href="./" { "Home page" } }
        };

        let page = response::html(self.public_url(), CONTENT_SECURITY_POLICY, problem.title(), &body);
        problem.finish(page)
    }
}

async fn show_problem(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    let page = PageRequest::of(&request);
    let response = next.run(request).await;
    match page {
        Some(page) => page.show(&access, response),
        None => response,
    }
}

const fn describe(status: StatusCode) -> &'static str {
    match status {
        StatusCode::NOT_FOUND => "there is no such page; check that the link is complete",
        StatusCode::METHOD_NOT_ALLOWED => "this address cannot be opened like this",
        _ => "the request has failed; if you have followed a link, check that it is complete",
    }
}
