//! The handlers of `/api/links`: they create, list, change and remove links, and draw their QR codes.
//!
//! `authorize` checks the token of a request, and returns its *scope*: whose links it concerns. The extractor
//! `Names` gives the code in the path.

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{Request, State},
    http::{StatusCode, header},
    response::IntoResponse,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use service::{
    Problem,
    list::Query,
    quote,
    request::{self, Names, idempotency_key, number},
    response::{HandlerResult, json, typed, with_header},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{json_body, require_content_type};
use crate::{
    Code, CreateRequest, Created, DetailedLink, Edit, IdempotencyKey,
    http::{App, MAX_BODY_BYTES, Service, access::flag, qr},
    system::{seconds, utc},
};

/// The longest lifetime of a link in seconds: ten years. Links without a lifetime never expire.
const MAX_LIFETIME_SECS: u64 = 3_653 * 86_400;
/// The number of links in a list without the parameter `limit`.
const DEFAULT_PAGE_SIZE: usize = 50;
const MAX_PAGE_SIZE: usize = 500;
/// The width of a QR code without the parameter `size`.
const DEFAULT_QR_PIXELS: u64 = 600;

/// The body of `POST /api/links`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CreateBody {
    url: String,
    alias: Option<String>,
    expires_in: Option<u64>,
    #[serde(default)]
    unique: bool,
    title: Option<String>,
    passes_query: Option<bool>,
}

/// The body of `PATCH /api/links/CODE`.
#[derive(Deserialize)]
struct ChangeBody {
    url: Option<String>,
    title: Option<String>,
    passes_query: Option<bool>,
    /// A client may send back what `GET` returned, so other members are fine if they change nothing.
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Serialize)]
struct LinkResponse<'a> {
    code: &'a str,
    short_url: String,
    url: &'a str,
    owner: &'a str,
    created_at: String,
    expires_at: Option<String>,
    title: &'a str,
    passes_query: bool,
}

#[derive(Serialize)]
struct ListResponse<'a> {
    links: Vec<LinkResponse<'a>>,
    /// The value of `after` for the next page.
    next: Option<&'a str>,
}

impl<'a> LinkResponse<'a> {
    fn new(service: &Service, DetailedLink { link, details }: &'a DetailedLink) -> Self {
        Self {
            code: link.code.as_str(),
            short_url: service.short_url(&link.code),
            url: &link.url,
            owner: &link.owner,
            created_at: utc(seconds(link.created)),
            expires_at: link.expires.map(|expires| utc(seconds(expires))),
            title: &details.title,
            passes_query: details.passes_query,
        }
    }
}

/// `POST /api/links`. Responds with 201 for a new link, and with 200 for one that existed already.
pub(super) async fn create(State(app): State<App>, request: Request) -> HandlerResult {
    let scope = app.authorize(&request)?;
    require_content_type(&request, "application/json")?;
    let key = idempotency_key(request.headers())?.map(str::to_owned);
    let bytes = request::body(request, MAX_BODY_BYTES).await?;
    let body: CreateBody = request::json(&bytes)?;

    if let Some(seconds) = body.expires_in
        && !(1..=MAX_LIFETIME_SECS).contains(&seconds)
    {
        let detail = format!("expires_in must be from 1 to {MAX_LIFETIME_SECS} seconds");
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail));
    }
    // The request counts as one link against the quota of its sender.
    app.charge_quota(&scope.permit)?;

    let new_link = CreateRequest {
        owner: &scope.owner,
        url: &body.url,
        alias: body.alias.as_deref(),
        lifetime: body.expires_in.map(Duration::from_secs),
        unique: body.unique,
        request: key.as_deref().map(|key| IdempotencyKey {
            key,
            // By the digest, the store detects a key that is used again with another body.
            digest: xxh3_64(&bytes),
        }),
    };
    let details = Edit {
        url: None,
        title: body.title.as_deref(),
        passes_query: body.passes_query,
    };
    let created = app.create(new_link, details).await?;

    let found = find_created(&app, created, &scope.owner).await?;

    let status = match created {
        Created::New(_) => StatusCode::CREATED,
        _ => StatusCode::OK,
    };
    let response = json(status, &LinkResponse::new(&app, &found));
    let location = format!("{}/api/links/{}", app.public_url().path(), found.link.code);
    Ok(with_header(response, header::LOCATION, &location))
}

/// The link that a request has created. A repeated request may find that it was removed since.
async fn find_created(
    service: &Service,
    created: Created,
    owner: &str,
) -> Result<Arc<DetailedLink>, Problem> {
    // A result without a code is looked up as the empty code, which no link has.
    let code = created.code();
    let found = service
        .find_owned(code.as_ref().map_or("", Code::as_str), owner)
        .await;

    match found {
        Err(problem) if problem.status() == StatusCode::NOT_FOUND => Err(Problem::new(
            StatusCode::GONE,
            "the link that this request created has since been removed",
        )),
        other => other,
    }
}

pub(super) async fn list(State(app): State<App>, request: Request) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let query = Query::parse(request.uri(), DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE)?;
    let listing = app.list(&scope, &query).await?;

    let page = ListResponse {
        links: listing
            .items
            .iter()
            .map(|found| LinkResponse::new(&app, found))
            .collect(),
        next: listing.next.as_deref(),
    };
    Ok(json(StatusCode::OK, &page))
}

pub(super) async fn show(
    State(app): State<App>,
    Names(code): Names<String>,
    request: Request,
) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let found = app.find_owned(&code, &scope.owner).await?;
    Ok(json(StatusCode::OK, &LinkResponse::new(&app, &found)))
}

/// `PATCH /api/links/CODE`.
pub(super) async fn change(
    State(app): State<App>,
    Names(code): Names<String>,
    request: Request,
) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let body: ChangeBody = json_body(request).await?;

    if !body.others.is_empty() {
        let current = app.find_owned(&code, &scope.owner).await?;
        refuse_changed_members(&body.others, &LinkResponse::new(&app, &current))?;
    }

    let edit = Edit {
        url: body.url.as_deref(),
        title: body.title.as_deref(),
        passes_query: body.passes_query,
    };
    let found = app.change(&code, &scope.owner, edit).await?;
    Ok(json(StatusCode::OK, &LinkResponse::new(&app, &found)))
}

/// Refuses members that a link does not have, or has with another value.
fn refuse_changed_members(members: &Map<String, Value>, link: &LinkResponse<'_>) -> Result<(), Problem> {
    // Strings and booleans can always be serialized.
    let link = serde_json::to_value(link).unwrap_or_default();

    match members.iter().find(|(name, value)| link.get(name) != Some(value)) {
        None => Ok(()),
        Some((name, _)) => Err(Problem::bad_request(format!(
            "{} cannot be changed; only url, title and passes_query can",
            quote(name)
        ))),
    }
}

pub(super) async fn remove(
    State(app): State<App>,
    Names(code): Names<String>,
    request: Request,
) -> HandlerResult {
    let scope = app.authorize(&request)?;
    // With `free`, the alias of the link becomes available again.
    let frees_name = flag(request.uri(), "free")?;

    app.remove(&code, &scope.owner, frees_name).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(super) async fn qr_as_svg(
    State(app): State<App>,
    Names(code): Names<String>,
    request: Request,
) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let found = app.find_owned(&code, &scope.owner).await?;

    let image = qr::svg(&app.short_url(&found.link.code)).map_err(no_qr_code)?;
    Ok(typed(StatusCode::OK, "image/svg+xml", image.into()))
}

pub(super) async fn qr_as_png(
    State(app): State<App>,
    Names(code): Names<String>,
    request: Request,
) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let size = number(request.uri(), "size", DEFAULT_QR_PIXELS, 100..=4_000)?;
    let found = app.find_owned(&code, &scope.owner).await?;

    let image = qr::png(&app.short_url(&found.link.code), size as usize).map_err(no_qr_code)?;
    Ok(typed(StatusCode::OK, "image/png", image.into()))
}

/// A QR code fails only if the public URL of the service is too long, so this is no fault of the client.
fn no_qr_code(error: impl std::fmt::Display) -> Problem {
    let detail = format!("there is no QR code for this URL: {error}");
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, detail)
}
