//! The routes of the HTTP API. `api.json` describes them, and a test checks that the two agree.

use std::collections::BTreeMap;

use axum::{
    body::Body,
    extract::{Request, State},
    http::{StatusCode, header},
    response::Response,
    routing::{get, post},
};
use serde::de::DeserializeOwned;
use service::{
    Problem,
    request::{self, has_type},
    response::{HandlerResult, json, typed, with_header},
};

use super::{App, MAX_BODY_BYTES, Route};

mod clicks;
mod links;
mod transfer;

/// The description of the API in `OpenAPI` 3.1.
pub(super) const DESCRIPTION: &str = include_str!("api.json");

pub(super) fn routes() -> Vec<Route> {
    vec![
        ("/api/links", get(links::list).post(links::create)),
        (
            "/api/links/{code}",
            get(links::show).patch(links::change).delete(links::remove),
        ),
        ("/api/links/{code}/qr.svg", get(links::qr_as_svg)),
        ("/api/links/{code}/qr.png", get(links::qr_as_png)),
        ("/api/links/{code}/clicks", get(clicks::summary)),
        ("/api/links/{code}/clicks.csv", get(clicks::table)),
        ("/api/clicks", get(clicks::totals)),
        ("/api/import", post(transfer::import)),
        ("/api/export", get(transfer::export)),
        ("/api/reassign", post(transfer::reassign)),
        ("/openapi.json", get(describe)),
        ("/api/openapi.json", get(describe)),
        ("/health", get(health)),
    ]
}

/// Returns the description, with the public URL of this service as its server.
async fn describe(State(app): State<App>) -> Response {
    // The characters of a URL need no escapes in JSON.
    let server = format!("{{\n  \"servers\": [{{\"url\": \"{}\"}}],", app.public_url());
    // `server` replaces the opening brace of the document, and so becomes its first member.
    let description = DESCRIPTION.replacen('{', &server, 1);
    typed(StatusCode::OK, "application/json", description.into())
}

async fn health(State(app): State<App>) -> HandlerResult {
    app.shortener.health().await?;
    Ok(json(StatusCode::OK, &BTreeMap::from([("status", "ok")])))
}

/// Reads the JSON body of a request.
async fn json_body<T: DeserializeOwned>(request: Request) -> Result<T, Problem> {
    require_content_type(&request, "application/json")?;
    request::json(&request::body(request, MAX_BODY_BYTES).await?)
}

/// Refuses other content types. This prevents cross-site request forgery, because a form on another site can
/// send neither JSON nor CSV.
fn require_content_type(request: &Request, content_type: &str) -> Result<(), Problem> {
    if has_type(request.headers(), content_type) {
        return Ok(());
    }

    let detail = format!("the header Content-Type must be {content_type}");
    Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail))
}

/// A CSV file that browsers save under this name.
fn download(file_name: &str, table: Body) -> Response {
    let response = typed(StatusCode::OK, "text/csv; charset=utf-8", table);
    let disposition = format!("attachment; filename=\"{file_name}\"");
    with_header(response, header::CONTENT_DISPOSITION, &disposition)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_route_is_described_and_nothing_else() {
        let description: serde_json::Value = serde_json::from_str(DESCRIPTION).unwrap();
        let paths = description["paths"].as_object().unwrap();

        let described: BTreeSet<&str> = paths.keys().map(String::as_str).collect();
        let routed: BTreeSet<&str> = routes().into_iter().map(|(path, _)| path).collect();
        assert_eq!(described, routed);
    }
}
