//! The HTTP API. `api.json` describes it, and a test checks that the two agree.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use axum::{
    body::Body as AnswerBody,
    extract::{Path, Request as HttpRequest, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use futures_util::stream::{self, StreamExt, try_unfold};
use serde::{Deserialize, Serialize};
use service::{
    request::{has_type, idempotency_key, number, parameter},
    response::{Answer, answer, json, with_header},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{App, Problem, Route, Service, body, body_up_to, qr};
use crate::{
    Clicks, Code, Created, DetailedLink, Details, Edit, Referrer, Request, Wish,
    system::{seconds, utc},
};

/// The description of the API in `OpenAPI` 3.1.
pub(super) const DESCRIPTION: &str = include_str!("api.json");

/// The longest lifetime of a link in seconds: ten years. Links without a lifetime never expire.
const LONGEST: u64 = 3_653 * 86_400;
/// The longest period of click statistics in hours: a year.
const MOST_HOURS: u64 = 366 * 24;

/// The largest file that can be imported over HTTP, in bytes.
const LARGEST_FILE: usize = 64 << 20;

pub(super) fn routes() -> Vec<Route> {
    vec![
        ("/api/links", get(list).post(create)),
        ("/api/links/{code}", get(show).patch(change).delete(remove)),
        ("/api/links/{code}/qr.svg", get(qr_as_svg)),
        ("/api/links/{code}/qr.png", get(qr_as_png)),
        ("/api/links/{code}/clicks", get(clicks)),
        ("/api/links/{code}/clicks.csv", get(clicks_as_csv)),
        ("/api/clicks", get(totals)),
        ("/api/import", post(import)),
        ("/api/export", get(export)),
        ("/openapi.json", get(describe)),
        ("/api/openapi.json", get(describe)),
        ("/health", get(health)),
    ]
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewLink {
    url: String,
    alias: Option<String>,
    expires_in: Option<u64>,
    #[serde(default)]
    unique: bool,
    #[serde(default)]
    title: String,
    #[serde(default)]
    passes_query: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Changes {
    url: Option<String>,
    title: Option<String>,
    passes_query: Option<bool>,
}

#[derive(Serialize)]
struct LinkResponse<'a> {
    code: &'a str,
    short_url: String,
    url: &'a str,
    created_at: String,
    expires_at: Option<String>,
    title: &'a str,
    passes_query: bool,
}

impl<'a> LinkResponse<'a> {
    fn of(service: &Service, DetailedLink { link, details }: &'a DetailedLink) -> Self {
        Self {
            code: link.code.as_str(),
            short_url: service.short_url(&link.code),
            url: &link.url,
            created_at: utc(seconds(link.created)),
            expires_at: link.expires.map(|expires| utc(seconds(expires))),
            title: &details.title,
            passes_query: details.passes_query,
        }
    }
}

async fn create(State(app): State<App>, request: HttpRequest) -> Answer {
    let permit = app.permit(&request)?;
    check_type(&request, "application/json")?;
    let key = idempotency_key(request.headers())?.map(str::to_owned);
    let body = body(request).await?;

    let new: NewLink = serde_json::from_slice(&body)
        .map_err(|error| Problem::bad_request(format!("this is not a valid link: {error}")))?;
    if new
        .expires_in
        .is_some_and(|seconds| !(1..=LONGEST).contains(&seconds))
    {
        let detail = format!("expires_in takes from 1 to {LONGEST} seconds");
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail));
    }

    app.may_create(&permit, 1)?;

    let wish = Wish {
        owner: &permit.owner,
        url: &new.url,
        alias: new.alias.as_deref(),
        lifetime: new.expires_in.map(Duration::from_secs),
        unique: new.unique,
        request: key.as_deref().map(|key| Request {
            key,
            digest: xxh3_64(&body),
        }),
    };

    let details = Details {
        title: new.title.into(),
        passes_query: new.passes_query,
    };

    let created = app.create(wish, &details).await?;
    let status = if matches!(created, Created::New(_)) {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };

    // A repeated request gets the same answer as long as its link exists.
    let code = created.code();
    let found = app
        .own(code.as_ref().map_or("", Code::as_str), &permit.owner)
        .await;
    let found = found.map_err(|problem| match problem.status() {
        StatusCode::NOT_FOUND => Problem::new(StatusCode::GONE, "the link of this request was removed"),
        _ => problem,
    })?;

    let location = format!("{}/api/links/{}", app.public_url().path(), found.link.code);
    Ok(with_header(
        json(status, &LinkResponse::of(&app, &found)),
        header::LOCATION,
        &location,
    ))
}

async fn list(State(app): State<App>, request: HttpRequest) -> Answer {
    #[derive(Serialize)]
    struct Page<'a> {
        links: Vec<LinkResponse<'a>>,
        next: Option<&'a str>,
    }

    let permit = app.permit(&request)?;
    let most = number(request.uri(), "limit", 50, 1..=500)? as usize;

    let after = match parameter(request.uri(), "after") {
        None => None,
        Some(text) => Some(Code::new(&text).ok_or_else(|| Problem::bad_request("after takes a code"))?),
    };

    let text = parameter(request.uri(), "q").unwrap_or_default();
    let links = app
        .shortener
        .search(&permit.owner, &text, after.as_ref(), most)
        .await?;
    let next = links
        .last()
        .filter(|_| links.len() == most)
        .map(|found| found.link.code.as_str());

    let page = Page {
        links: links.iter().map(|found| LinkResponse::of(&app, found)).collect(),
        next,
    };
    Ok(json(StatusCode::OK, &page))
}

async fn show(State(app): State<App>, Path(code): Path<String>, request: HttpRequest) -> Answer {
    let permit = app.permit(&request)?;
    let found = app.own(&code, &permit.owner).await?;
    Ok(json(StatusCode::OK, &LinkResponse::of(&app, &found)))
}

async fn change(State(app): State<App>, Path(code): Path<String>, request: HttpRequest) -> Answer {
    let permit = app.permit(&request)?;
    check_type(&request, "application/json")?;
    let changes: Changes = serde_json::from_slice(&body(request).await?)
        .map_err(|error| Problem::bad_request(format!("these changes are not valid: {error}")))?;

    let edit = Edit {
        url: changes.url.as_deref(),
        title: changes.title.as_deref(),
        passes_query: changes.passes_query,
    };

    let found = app.change(&code, &permit.owner, edit).await?;
    Ok(json(StatusCode::OK, &LinkResponse::of(&app, &found)))
}

async fn remove(State(app): State<App>, Path(code): Path<String>, request: HttpRequest) -> Answer {
    let permit = app.permit(&request)?;
    let is_freed = match parameter(request.uri(), "free").as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => return Err(Problem::bad_request("free takes true or false")),
    };

    app.remove(&code, &permit.owner, is_freed).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn qr_as_svg(State(app): State<App>, Path(code): Path<String>, request: HttpRequest) -> Answer {
    let permit = app.permit(&request)?;
    let found = app.own(&code, &permit.owner).await?;
    let drawn = qr::svg(&app.short_url(&found.link.code)).map_err(not_drawn)?;
    Ok(answer(StatusCode::OK, "image/svg+xml", drawn.into()))
}

async fn qr_as_png(State(app): State<App>, Path(code): Path<String>, request: HttpRequest) -> Answer {
    let permit = app.permit(&request)?;
    let size = number(request.uri(), "size", 600, 100..=4_000)?;
    let found = app.own(&code, &permit.owner).await?;
    let drawn = qr::png(&app.short_url(&found.link.code), size as usize).map_err(not_drawn)?;
    Ok(answer(StatusCode::OK, "image/png", drawn.into()))
}

/// Only the public URL of the service can be too long.
fn not_drawn(error: impl std::fmt::Display) -> Problem {
    Problem::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        format!("there is no QR code for this URL: {error}"),
    )
}

async fn import(State(app): State<App>, request: HttpRequest) -> Answer {
    #[derive(Serialize)]
    struct Body {
        created: u64,
        existing: u64,
    }

    let permit = app.permit(&request)?;
    check_type(&request, "text/csv")?;
    let file = body_up_to(request, LARGEST_FILE).await?;

    if app.access.is_open() {
        // Otherwise, a file would be a way around the quota.
        let lines = file.iter().filter(|byte| **byte == b'\n').count();
        app.may_create(&permit, u32::try_from(lines.max(1)).unwrap_or(u32::MAX))?;
    }

    let imported = app.import(&permit.owner, &file).await?;
    Ok(json(
        StatusCode::OK,
        &Body {
            created: imported.created,
            existing: imported.existing,
        },
    ))
}

async fn export(State(app): State<App>, request: HttpRequest) -> Answer {
    let permit = app.permit(&request)?;
    let (first, next) = app.export(&permit.owner, None).await?;
    let rest = try_unfold(next, move |after| {
        let app = Arc::clone(&app);
        let owner = Arc::clone(&permit.owner);

        async move {
            let Some(after) = after else { return Ok(None) };
            let page = app.export(&owner, Some(&after)).await;
            page.map(Some)
                .map_err(|problem| io::Error::other(problem.to_string()))
        }
    });

    let table = stream::once(async { Ok(first) }).chain(rest);
    Ok(download("links.csv", AnswerBody::from_stream(table)))
}

/// A CSV file that browsers save under this name.
fn download(name: &str, table: AnswerBody) -> Response {
    let response = answer(StatusCode::OK, "text/csv; charset=utf-8", table);
    with_header(
        response,
        header::CONTENT_DISPOSITION,
        &format!("attachment; filename=\"{name}\""),
    )
}

/// Refuses other content types. A form on another site cannot send this one.
fn check_type(request: &HttpRequest, kind: &str) -> Result<(), Problem> {
    if has_type(request.headers(), kind) {
        return Ok(());
    }

    Err(Problem::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        format!("the header Content-Type must be {kind}"),
    ))
}

async fn clicks(State(app): State<App>, Path(code): Path<String>, request: HttpRequest) -> Answer {
    #[derive(Serialize)]
    struct Hour {
        hour: String,
        clicks: u64,
    }

    #[derive(Serialize)]
    struct ReferrerClicks<'a> {
        referrer: &'a str,
        clicks: u64,
    }

    #[derive(Serialize)]
    struct Body<'a> {
        code: &'a str,
        hours: u32,
        clicks: u64,
        bots: u64,
        by_hour: Vec<Hour>,
        by_referrer: Vec<ReferrerClicks<'a>>,
    }

    let permit = app.permit(&request)?;
    let hours = number(request.uri(), "hours", 7 * 24, 1..=MOST_HOURS)? as u32;
    let code = app.own(&code, &permit.owner).await?.link.code;
    let (clicks, bots) = without_bots(app.shortener.clicks(&code, hours).await?);

    let mut by_hour = BTreeMap::new();
    for row in &clicks {
        *by_hour.entry(row.hour).or_insert(0) += row.clicks;
    }

    let body = Body {
        code: code.as_str(),
        hours,
        clicks: clicks.iter().map(|row| row.clicks).sum(),
        bots,
        by_hour: by_hour
            .into_iter()
            .map(|(hour, clicks)| Hour {
                hour: start(hour),
                clicks,
            })
            .collect(),
        by_referrer: (by_referrer(&clicks).into_iter())
            .map(|(referrer, clicks)| ReferrerClicks {
                referrer: referrer.shown(),
                clicks,
            })
            .collect(),
    };

    Ok(json(StatusCode::OK, &body))
}

async fn clicks_as_csv(State(app): State<App>, Path(code): Path<String>, request: HttpRequest) -> Answer {
    let permit = app.permit(&request)?;
    let hours = number(request.uri(), "hours", MOST_HOURS, 1..=MOST_HOURS)? as u32;
    let code = app.own(&code, &permit.owner).await?.link.code;

    let mut table = "hour,referrer,clicks\r\n".to_owned();
    for Clicks {
        hour,
        referrer,
        clicks,
    } in app.shortener.clicks(&code, hours).await?
    {
        table += &format!("{},{},{clicks}\r\n", start(hour), cell(referrer.shown()));
    }

    Ok(download(&format!("clicks-{code}.csv"), table.into()))
}

async fn totals(State(app): State<App>, request: HttpRequest) -> Answer {
    #[derive(Serialize)]
    struct Body {
        offered: u64,
        counted: u64,
        dropped: u64,
        waiting: u64,
        open_writers: u64,
    }

    app.permit(&request)?;
    let totals = app.shortener.click_totals().await?;

    let body = Body {
        offered: totals.offered,
        counted: totals.counted,
        dropped: totals.dropped,
        waiting: totals.waiting,
        open_writers: totals.open_writers,
    };
    Ok(json(StatusCode::OK, &body))
}

async fn describe(State(app): State<App>) -> Response {
    // The characters of a URL need no escapes in JSON.
    let server = format!("{{\n  \"servers\": [{{\"url\": \"{}\"}}],", app.public_url());
    answer(
        StatusCode::OK,
        "application/json",
        DESCRIPTION.replacen('{', &server, 1).into(),
    )
}

async fn health(State(app): State<App>) -> Answer {
    app.shortener.health().await?;
    Ok(json(StatusCode::OK, &BTreeMap::from([("status", "ok")])))
}

/// Separates the requests of bots, and returns their number.
pub(super) fn without_bots(mut clicks: Vec<Clicks>) -> (Vec<Clicks>, u64) {
    let bots = clicks
        .extract_if(.., |row| row.referrer == Referrer::bot())
        .map(|row| row.clicks)
        .sum();
    (clicks, bots)
}

/// Sums the clicks by referrer, the highest first.
pub(super) fn by_referrer(clicks: &[Clicks]) -> Vec<(&Referrer, u64)> {
    let mut sums = BTreeMap::new();
    for row in clicks {
        *sums.entry(&row.referrer).or_insert(0) += row.clicks;
    }

    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, clicks)| std::cmp::Reverse(*clicks));
    sums
}

/// The time at which an hour began.
fn start(hour: u32) -> String {
    utc(u64::from(hour) * 3_600)
}

/// A field of a CSV file, escaped so that spreadsheets do not take it for a formula.
fn cell(text: &str) -> String {
    let guard = if text.starts_with(['=', '+', '-', '@', '\t', '\r']) {
        "'"
    } else {
        ""
    };

    if text.contains([',', '"', '\n', '\r']) {
        format!("\"{guard}{}\"", text.replace('"', "\"\""))
    } else {
        format!("{guard}{text}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_is_described_and_nothing_else() {
        let description: serde_json::Value = serde_json::from_str(DESCRIPTION).unwrap();
        let mut described: Vec<_> = description["paths"]
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect();

        let mut routes: Vec<_> = routes().into_iter().map(|(path, _)| path.to_owned()).collect();
        described.sort();
        routes.sort();
        assert_eq!(described, routes);
    }

    #[test]
    fn no_cell_is_a_formula() {
        for (text, expected) in [
            ("news.example", "news.example"),
            ("-2+3.example", "'-2+3.example"),
            ("=HYPERLINK(\"x\",\"y\")", "\"'=HYPERLINK(\"\"x\"\",\"\"y\"\")\""),
            ("@a", "'@a"),
        ] {
            assert_eq!(cell(text), expected);
        }
    }
}
