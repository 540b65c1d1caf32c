//! The routes of the web pages, and what all pages share. They work without JavaScript, except for copying a
//! short URL and importing a file.
//!
//! Links in a page are relative to the public URL of the service, which every page names as its `<base>`.

use std::collections::BTreeMap;

use axum::{
    extract::{Request, State},
    http::{HeaderMap, StatusCode, Uri, header},
    response::Response,
    routing::get,
};
use maud::{Html, html};
use service::{
    Problem,
    page::{self, KEY_FIELD},
    request,
    response::{self, typed, with_header},
};
use url::form_urlencoded::Serializer;
use xxhash_rust::xxh3::xxh3_128;

use super::{App, MAX_BODY_BYTES, Route, Service};
use crate::details::MAX_TITLE_CHARS;

mod home;
mod list;
pub(super) mod preview;
mod statistics;

const SCRIPT: &str = include_str!("page.js");
const STYLE: &str = include_str!("page.css");

/// Allows a page to run and load only what this service provides.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'; \
     img-src data: 'self'; form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

/// The label of the check box `passes_query`.
const PASSES_QUERY_LABEL: &str = "Add the query of a request, such as ?utm_source=mail";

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

/// Turns the problem that the handler of a page has returned into a page, whatever the client accepts. A browser
/// without a valid token goes to the login, and returns to `uri` from there.
pub(super) async fn show_problem(
    State(app): State<App>,
    uri: Uri,
    headers: HeaderMap,
    mut response: Response,
) -> Response {
    match response.extensions_mut().remove::<Problem>() {
        None => response,
        Some(problem) if problem.status() == StatusCode::UNAUTHORIZED => app.access.login_redirect(&uri),
        Some(problem) => app.access.error_page(&headers, &problem),
    }
}

impl Service {
    /// A whole page, with the style and the script of this service.
    fn page(&self, title: &str, body: &Html) -> Response {
        let body = html! { (page::style(STYLE)) (body) script src="page.js" defer {} };
        response::html(self.public_url(), CONTENT_SECURITY_POLICY, title, &body)
    }

    /// Redirects to a page of the service after a form, so that the page can be reloaded.
    fn redirect_to(&self, page: &str) -> Response {
        let response = typed(StatusCode::SEE_OTHER, "text/plain; charset=utf-8", "".into());
        with_header(response, header::LOCATION, &(self.public_url().base() + page))
    }
}

async fn script() -> Response {
    let script = format!("{}\n{SCRIPT}", page::SCRIPT);
    typed(StatusCode::OK, "text/javascript; charset=utf-8", script.into())
}

/// Handles `GET` for the target of a form, where a browser arrives after a login or from its history.
async fn go_home(State(app): State<App>) -> Response {
    app.redirect_to("")
}

/// The fields of a form.
#[derive(Default)]
struct Form(BTreeMap<String, String>);

impl Form {
    /// Reads a form that may have these fields, and no others.
    async fn read(request: Request, names: &[&str]) -> Result<Self, Problem> {
        let body = request::body(request, MAX_BODY_BYTES).await?;
        Ok(Self(request::form(&body, names)?.into_iter().collect()))
    }

    /// The trimmed text of a field; empty if it is missing.
    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }

    /// Browsers send a check box only if it is checked.
    fn is_checked(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The field `title`. It is refused if the link would keep only a part of it.
    fn title(&self) -> Result<&str, Problem> {
        let title = self.text("title");
        if title.chars().count() > MAX_TITLE_CHARS {
            let detail = format!("a title may have at most {MAX_TITLE_CHARS} characters");
            return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail));
        }
        Ok(title)
    }

    /// Whether the viewer has changed a field. What the form showed at first is in the hidden field `shown_NAME`.
    fn is_edited(&self, name: &str) -> bool {
        self.text(name) != self.text(&format!("shown_{name}"))
    }

    /// Identifies a submission by its key and its input. A browser without a script sends the same key again if
    /// its user goes back and types something else.
    fn idempotency_key(&self) -> Option<String> {
        if self.text(KEY_FIELD).is_empty() {
            return None;
        }

        let fields = Serializer::new(String::new()).extend_pairs(&self.0).finish();
        Some(format!("form-{:032x}", xxh3_128(fields.as_bytes())))
    }

    /// Renders a check box as it is in this form.
    fn check_box(&self, name: &str, label: &str) -> Html {
        html! { p { label { input type="checkbox" name=(name) checked[self.is_checked(name)]; " " (label) } } }
    }
}

/// Why a form was refused, if it was. The script of the form finds this text by its id.
fn refusal(problem: Option<&Problem>) -> Html {
    html! { @if let Some(problem) = problem { p.bad #problem role="alert" { (problem.detail()) } } }
}

/// A path with these query parameters, if there are any.
fn path_with<'a>(path: &str, parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    match Serializer::new(String::new()).extend_pairs(parameters).finish() {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// The beginning of a long URL, which says the most. The URL is ASCII.
fn truncate_url(url: &str) -> String {
    const MAX_LEN: usize = 100;

    match url.get(..MAX_LEN) {
        Some(start) if url.len() > MAX_LEN => format!("{start}…"),
        _ => url.to_owned(),
    }
}
