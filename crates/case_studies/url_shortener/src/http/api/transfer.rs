//! The handlers of the API that move many links at once: from a file, to a file, and to another owner.

use std::{collections::BTreeMap, io};

use axum::{
    body::Body,
    extract::{Request, State},
    http::{StatusCode, Uri, header},
    response::Response,
};
use backends::__private::compile_once;
use futures_util::stream::{self, StreamExt, try_unfold};
use serde::{Deserialize, Serialize};
use service::{
    Problem, Role,
    request::{self, parameter},
    response::{HandlerResult, json, with_header},
};
use table::DateOrder;

use super::{download, json_body, require_content_type};
use crate::http::{App, Export, ImportOptions, ImportReport, access::flag};

/// The largest file that can be imported over HTTP.
const MAX_FILE_BYTES: usize = 64 << 20;
/// The maximum number of links in such a file. Short lines could otherwise need a gigabyte of memory.
const MAX_FILE_LINKS: usize = 1_000_000;

/// The body of `POST /api/reassign`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReassignBody {
    from: String,
    to: String,
}

/// A problem (RFC 9457) with the report of the import as further members.
#[derive(Serialize)]
struct RefusedImport<'a> {
    title: &'a str,
    status: u16,
    detail: &'a str,
    #[serde(flatten)]
    report: &'a ImportReport,
}

/// Imports the CSV file in the body, and responds with the report. With `scope.is_all`, the file is one of
/// all owners, and each link keeps its own.
pub(super) async fn import(State(app): State<App>, request: Request) -> HandlerResult {
    let scope = app.authorize(&request)?;
    require_content_type(&request, "text/csv")?;
    let options = ImportOptions::new(&scope.owner)
        .keep_owners(scope.is_all)
        .dry_run(flag(request.uri(), "dry_run")?)
        .skip_invalid(flag(request.uri(), "skip_invalid")?)
        .date_order(date_order(request.uri())?)
        .max_links(MAX_FILE_LINKS)
        .columns(&parameter(request.uri(), "columns").unwrap_or_default())?;

    // Wait before the body is read, so that only one file is in memory.
    let turn = app.import_turn().await;
    let file = request::body(request, MAX_FILE_BYTES).await?;

    let quota_payer = app.import_limit().map(|_| &scope.permit);
    let report = compile_once(app.run_import(turn, file.into(), &options, quota_payer)).await?;

    Ok(if report.refused {
        refusal(&report)
    } else {
        json(StatusCode::OK, &report)
    })
}

fn date_order(uri: &Uri) -> Result<Option<DateOrder>, Problem> {
    match parameter(uri, "dates").as_deref() {
        None => Ok(None),
        Some("day-first") => Ok(Some(DateOrder::DayFirst)),
        Some("month-first") => Ok(Some(DateOrder::MonthFirst)),
        Some(_) => Err(Problem::bad_request(
            "the parameter `dates` must be day-first or month-first",
        )),
    }
}

fn refusal(report: &ImportReport) -> Response {
    let problem = report.problem();
    let body = RefusedImport {
        title: problem.title(),
        status: problem.status().as_u16(),
        detail: problem.detail(),
        report,
    };

    with_header(
        json(problem.status(), &body),
        header::CONTENT_TYPE,
        "application/problem+json",
    )
}

/// Streams the links of the caller as CSV, or with `scope.is_all` those of all owners.
pub(super) async fn export(State(app): State<App>, request: Request) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let mut export = if scope.is_all {
        Export::of_owners(app.shortener.owners().await?)
    } else {
        Export::of_owner(&scope.owner)
    };

    // A failure of the first chunk can still set the status. A later one breaks the connection, so that the
    // client does not take the file for complete.
    let first_chunk = app.export_chunk(&mut export).await?.unwrap_or_default();
    let later_chunks = try_unfold((app, export), |(app, mut export)| async move {
        match app.export_chunk(&mut export).await {
            Ok(Some(chunk)) => Ok(Some((chunk, (app, export)))),
            Ok(None) => Ok(None),
            Err(problem) => Err(io::Error::other(problem.to_string())),
        }
    });

    let chunks = stream::once(async { Ok(first_chunk) }).chain(later_chunks);
    Ok(download("links.csv", Body::from_stream(chunks)))
}

/// Moves all links of one owner to another. Only operators may do this.
pub(super) async fn reassign(State(app): State<App>, request: Request) -> HandlerResult {
    app.access.permit(&request, Role::Operate)?;
    let body: ReassignBody = json_body(request).await?;

    let count = app.reassign(&body.from, &body.to).await?;
    Ok(json(StatusCode::OK, &BTreeMap::from([("reassigned", count)])))
}
