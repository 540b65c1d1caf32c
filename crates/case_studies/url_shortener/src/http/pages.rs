//! The routes of the web pages, and what all pages share. They work without JavaScript, except for copying a
//! short URL and importing a file.
//!
//! Links in a page are relative to the public URL of the service, which every page names as its `<base>`.

use std::collections::HashMap;

use axum::{
    extract::{Request, State},
    http::{StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use service::{
    Problem,
    page::{SESSION, Text},
    request,
    response::{html, typed, with_header},
};

use super::{App, MAX_BODY_BYTES, Route, Service};

mod home;
mod list;
pub(super) mod preview;
mod statistics;

const SCRIPT: &str = include_str!("page.js");

/// Allows a page to run and load only what this service provides.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'; \
     img-src data: 'self'; form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

/// The label of the check box `passes_query`.
const PASSES_QUERY_LABEL: &str = "Add the query of a request, such as ?utm_source=mail";

/// The opening tag of the title of a folded section.
const SUMMARY: &str = "<summary class=\"soft\" style=\"margin:.5rem 0;cursor:pointer\">";

pub(super) fn routes() -> Vec<Route> {
    vec![
        ("/", get(home::show).post(home::create)),
        ("/remove", get(go_home).post(preview::remove)),
        ("/links/change", get(go_home).post(preview::change)),
        ("/links/reassign", get(go_home).post(home::reassign)),
        ("/stats/{code}", get(statistics::show)),
        ("/page.js", get(script)),
    ]
}

/// The result of the handler of a page.
type PageResult = Result<Response, PageProblem>;

/// A problem that is shown as a page, and not as JSON.
struct PageProblem(Problem);

impl From<Problem> for PageProblem {
    fn from(problem: Problem) -> Self {
        Self(problem)
    }
}

/// The page needs the public URL, which only the service knows. So this response only carries the problem to
/// the middleware [`show_problem`], which replaces it. Its status is a placeholder.
impl IntoResponse for PageProblem {
    fn into_response(self) -> Response {
        let mut response = StatusCode::INTERNAL_SERVER_ERROR.into_response();
        response.extensions_mut().insert(self.0);
        response
    }
}

/// Turns the problem that the handler of a page has returned into a page. A browser without a valid token
/// goes to the login, and returns to `uri` from there.
pub(super) async fn show_problem(State(app): State<App>, uri: Uri, mut response: Response) -> Response {
    match response.extensions_mut().remove::<Problem>() {
        None => response,
        Some(problem) if problem.status() == StatusCode::UNAUTHORIZED => app.access.login_redirect(&uri),
        Some(problem) => app.problem_page(&problem),
    }
}

impl Service {
    pub(super) fn problem_page(&self, problem: &Problem) -> Response {
        let title = problem.title();
        let body = format!(
            "<header><h1>{title}</h1></header>\n<p class=\"card\">{}</p>\n<p><a href=\"./\">Make a short URL</a></p>",
            Text(problem)
        );
        // `finish` gives the page the status and the headers of the problem.
        problem.finish(self.page(title, &body))
    }

    /// A whole page. `title` is text, `body` is HTML.
    fn page(&self, title: &str, body: &str) -> Response {
        html(
            self.public_url(),
            CONTENT_SECURITY_POLICY,
            title,
            &maud::PreEscaped(body.to_owned()),
        )
    }

    /// Redirects to a page of the service after a form, so that the page can be reloaded.
    fn redirect_to(&self, page: &str) -> Response {
        let response = typed(StatusCode::SEE_OTHER, "text/plain; charset=utf-8", "".into());
        with_header(response, header::LOCATION, &(self.public_url().base() + page))
    }
}

async fn script() -> Response {
    // `SESSION` has the functions that send the viewer to the login after a 401.
    let script = format!("{SESSION}\n{SCRIPT}");
    typed(StatusCode::OK, "text/javascript; charset=utf-8", script.into())
}

/// Handles `GET` for the target of a form, where a browser arrives after a login or from its history.
async fn go_home(State(app): State<App>) -> Response {
    app.redirect_to("")
}

/// The fields of a submitted form.
#[derive(Default)]
struct Form(HashMap<String, String>);

impl Form {
    /// Reads a form that may have these fields, and no others.
    async fn read(request: Request, names: &[&str]) -> Result<Self, Problem> {
        let body = request::body(request, MAX_BODY_BYTES).await?;
        Ok(Self(request::form(&body, names)?))
    }

    /// The trimmed text of a field; empty if it is missing.
    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }

    /// Browsers send a check box only if it is checked.
    fn is_checked(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }
}

/// An attribute without a value, such as `checked`, or nothing.
fn attribute_if(is_set: bool, name: &str) -> String {
    if is_set { format!(" {name}") } else { String::new() }
}

/// A query such as `q=sale&after=abc`, escaped for an attribute.
fn query(pairs: &[(&str, &str)]) -> Text<String> {
    Text(
        url::form_urlencoded::Serializer::new(String::new())
            .extend_pairs(pairs)
            .finish(),
    )
}

/// The beginning of a long URL, which says the most. The URL is ASCII.
fn truncate_url(url: &str) -> String {
    const MAX_LEN: usize = 100;

    match url.get(..MAX_LEN) {
        Some(start) if url.len() > MAX_LEN => format!("{start}…"),
        _ => url.to_owned(),
    }
}
