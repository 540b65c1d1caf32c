//! Redirects and previews of short URLs.

use std::{net::IpAddr, sync::Arc};

use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use service::{
    Problem,
    request::{is_reading, text, wants_page},
    response::with_header,
};
use url::Url;

use super::{App, Service, bots::is_bot, pages};
use crate::{Code, DetailedLink};

/// Handles `/CODE` (a redirect) and `/CODE+` (a preview), with or without a trailing slash, and every path
/// without a route.
pub(super) async fn visit(State(app): State<App>, request: Request) -> Response {
    if request.uri().path().starts_with("/api/") && !wants_page(request.headers()) {
        return Problem::not_found("there is no such path; see /openapi.json").into_response();
    }

    let path = request.uri().path().trim_matches('/');
    let is_preview = path.ends_with('+');
    let name = path.strip_suffix('+').unwrap_or(path);
    let Some(code) = Code::new(name) else {
        // This does not count toward the client's limit of unknown codes below: browsers request icons, for
        // example.
        return app
            .access
            .error_page(request.headers(), &Problem::not_found("there is no such page"));
    };

    if !is_reading(request.method()) {
        let problem = Problem::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "a short URL accepts only GET and HEAD requests",
        );
        let page = app.access.error_page(request.headers(), &problem);
        return with_header(page, header::ALLOW, "GET, HEAD");
    }

    let client = app.access.client(&request);
    // A client that has asked for too many unknown codes gets no link at all, so it cannot probe for codes.
    let found = match app.access.may_guess(client) {
        Ok(()) => app.find_visited(&code, client).await,
        Err(problem) => Err(problem),
    };

    let response = match found {
        Ok(found) if is_preview => pages::preview::show(&app, &found, &request),
        Ok(found) if found.link.is_live(app.shortener.now()) => {
            app.count_visit(&code, &request);
            app.redirect_to_target(&found, request.uri().query())
        }
        Ok(_) => Err(gone()),
        Err(problem) => Err(problem),
    };
    response.unwrap_or_else(|problem| app.access.error_page(request.headers(), &problem))
}

/// What a visitor learns about a link that does not work any more.
pub(super) fn gone() -> Problem {
    Problem::new(StatusCode::GONE, "this short URL has expired, or was removed")
}

impl Service {
    /// Counts a request as the click of a person, as the request of a bot, or not at all.
    fn count_visit(&self, code: &Code, request: &Request) {
        if !is_click(request) {
            return;
        }

        if is_bot(text(request.headers(), header::USER_AGENT)) {
            self.shortener.fetched_by_bot(code);
        } else {
            self.shortener
                .clicked(code, text(request.headers(), header::REFERER));
        }
    }

    /// The link, even if it does not work any more. An unknown code counts as a wrong guess of the client.
    async fn find_visited(&self, code: &Code, client: Option<IpAddr>) -> Result<Arc<DetailedLink>, Problem> {
        match self.shortener.find_detailed(code).await? {
            Some(found) => Ok(found),
            None => {
                self.access.guessed(client);
                Err(Problem::not_found(
                    "there is no such short URL; upper and lower case differ",
                ))
            }
        }
    }

    fn redirect_to_target(
        &self,
        DetailedLink { link, details }: &DetailedLink,
        query: Option<&str>,
    ) -> Result<Response, Problem> {
        let url = match query {
            Some(query) if details.passes_query => with_query(&link.url, query),
            _ => None,
        };

        // Targets are a single line of ASCII, so this fails only for damaged data.
        let Ok(location) = HeaderValue::from_bytes(url.as_deref().unwrap_or(&link.url).as_bytes()) else {
            return Err(Problem::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the stored URL is corrupt",
            ));
        };

        let mut response = Response::new(Body::empty());
        *response.status_mut() = self.redirect.status();
        let headers = response.headers_mut();
        headers.insert(header::LOCATION, location);
        headers.insert(header::CACHE_CONTROL, self.redirect.cache_control());
        Ok(response)
    }
}

/// Adds the query of a request to a URL, before its fragment; `None` if there is nothing to add.
fn with_query(url: &str, query: &str) -> Option<String> {
    let passed: Vec<&str> = query
        .split('&')
        .filter(|pair| !pair.is_empty() && *pair != NO_TRACK)
        .collect();

    if passed.is_empty() {
        return None;
    }

    let mut url = Url::parse(url).ok()?;
    let added = passed.join("&");
    let combined = match url.query() {
        None | Some("") => added,
        Some(existing) => format!("{existing}&{added}"),
    };

    url.set_query(Some(&combined));
    Some(url.into())
}

/// The query of a visitor who asks not to be counted.
const NO_TRACK: &str = "notrack";

/// Whether to count a request as a click: not if it is a prefetch, or if the visitor asks not to be tracked.
fn is_click(request: &Request) -> bool {
    let headers = request.headers();
    let is_set = |name| headers.get(name).is_some_and(|value| value == "1");
    let is_prefetch = headers
        .get("sec-purpose")
        .is_some_and(|value| value.as_bytes().starts_with(b"prefetch"));
    let has_no_track_query = request
        .uri()
        .query()
        .is_some_and(|query| query.split('&').any(|pair| pair == NO_TRACK));

    // `dnt` is Do Not Track, and `sec-gpc` is Global Privacy Control.
    let opts_out = is_set("dnt") || is_set("sec-gpc") || has_no_track_query;

    request.method() == Method::GET && !is_prefetch && !opts_out
}
