//! The handlers of the API that report clicks: on one link as JSON or CSV, and the totals of all links.

use std::collections::BTreeMap;

use axum::{
    extract::{Request, State},
    http::StatusCode,
};
use serde::Serialize;
use service::{
    request::{Names, number},
    response::{HandlerResult, json},
};
use table::Writer;

use super::download;
use crate::{
    http::{
        App,
        export::with_crlf,
        statistics::{Statistics, by_referrer},
    },
    system::utc,
};

/// The longest period of click statistics in hours: a year.
const MAX_HOURS: u64 = 366 * 24;
/// The period of a summary without the parameter `hours`: a week.
const DEFAULT_SUMMARY_HOURS: u64 = 7 * 24;

#[derive(Serialize)]
struct SummaryResponse<'a> {
    code: &'a str,
    hours: u32,
    clicks: u64,
    bots: u64,
    imported: u64,
    by_hour: Vec<HourClicks>,
    by_referrer: Vec<ReferrerClicks<'a>>,
}

#[derive(Serialize)]
struct HourClicks {
    hour: String,
    clicks: u64,
}

#[derive(Serialize)]
struct ReferrerClicks<'a> {
    referrer: &'a str,
    clicks: u64,
}

/// The fields of `ClickTotals`, as JSON.
#[derive(Serialize)]
struct TotalsResponse {
    offered: u64,
    counted: u64,
    dropped: u64,
    waiting: u64,
    open_writers: u64,
}

/// The clicks on a link, summed by hour and by referrer.
pub(super) async fn summary(
    State(app): State<App>,
    Names(code): Names<String>,
    request: Request,
) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let hours = number(request.uri(), "hours", DEFAULT_SUMMARY_HOURS, 1..=MAX_HOURS)? as u32;
    let code = app.find_owned(&code, &scope.owner).await?.link.code;
    let Statistics { rows, bots, imported } = app.statistics(&code, hours).await?;

    let mut hourly = BTreeMap::new();
    for row in &rows {
        *hourly.entry(row.hour).or_insert(0) += row.clicks;
    }

    let by_hour = hourly.into_iter().map(|(hour, clicks)| HourClicks {
        hour: format_hour(hour),
        clicks,
    });
    let by_referrer = by_referrer(&rows)
        .into_iter()
        .map(|(referrer, clicks)| ReferrerClicks {
            referrer: referrer.label(),
            clicks,
        });

    let summary = SummaryResponse {
        code: code.as_str(),
        hours,
        clicks: rows.iter().map(|row| row.clicks).sum(),
        bots,
        imported,
        by_hour: by_hour.collect(),
        by_referrer: by_referrer.collect(),
    };
    Ok(json(StatusCode::OK, &summary))
}

/// The clicks on a link as CSV, with a row for each hour and referrer.
pub(super) async fn table(
    State(app): State<App>,
    Names(code): Names<String>,
    request: Request,
) -> HandlerResult {
    let scope = app.authorize(&request)?;
    let hours = number(request.uri(), "hours", MAX_HOURS, 1..=MAX_HOURS)? as u32;
    let code = app.find_owned(&code, &scope.owner).await?.link.code;
    let rows = app.shortener.clicks(&code, hours).await?;

    let mut writer = Writer::new();
    writer.row(["hour", "referrer", "clicks"]);
    for row in rows {
        writer.row([
            &*format_hour(row.hour),
            row.referrer.label(),
            &row.clicks.to_string(),
        ]);
    }

    Ok(download(
        &format!("clicks-{code}.csv"),
        with_crlf(&writer.take()).into(),
    ))
}

/// The totals of the clicks on all links.
pub(super) async fn totals(State(app): State<App>, request: Request) -> HandlerResult {
    app.authorize(&request)?;
    let totals = app.shortener.click_totals().await?;

    let totals = TotalsResponse {
        offered: totals.offered,
        counted: totals.counted,
        dropped: totals.dropped,
        waiting: totals.waiting,
        open_writers: totals.open_writers,
    };
    Ok(json(StatusCode::OK, &totals))
}

/// The time at which an hour since 1970 began.
fn format_hour(hour: u32) -> String {
    utc(u64::from(hour) * 3_600)
}
