//! `patterns streams list` and `scheduled`: the streams of a storage, and the jobs of one that are not queued yet.

use std::time::SystemTime;

use anyhow::Context;
use backends::Backend;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;
use streams::__private::{ScheduledRecord, StreamSummary, list_scheduled, list_streams};

use super::{JsonBytes, Listing, bytes_json, json_line, key_cell, payload_cell, table};

pub(super) async fn list(backend: &Backend, json: bool) -> anyhow::Result<String> {
    let streams = list_streams(backend).await?;

    if json {
        streams.iter().map(stream_json).collect()
    } else {
        let header = ["STREAM", "SCHEDULED", "WAITING", "DEAD"];
        Ok(table(header, streams.iter().map(stream_row)))
    }
}

pub(super) async fn scheduled(backend: &Backend, stream: &str, listing: Listing) -> anyhow::Result<String> {
    let limit = listing.limit;
    let scheduled = list_scheduled(backend, stream, limit)
        .await?
        .with_context(|| format!("there is no stream {stream}: `list` shows the names"))?;
    let has_more = scheduled.records.len() == limit && scheduled.total > limit as u64;

    let header = ["DUE", "IN", "TYPE", "KEY", "PAYLOAD"];
    listing.format(
        &scheduled.records,
        has_more,
        header,
        scheduled_row,
        scheduled_json,
    )
}

/// Formats a time in UTC, to the second.
pub(super) fn time_cell(time: Option<SystemTime>) -> String {
    match time.and_then(timestamp) {
        Some(time) => format!("{time:.0}"),
        None => "-".to_owned(),
    }
}

/// Formats a time in UTC, to the millisecond.
pub(super) fn time_json(time: Option<SystemTime>) -> Option<String> {
    time.and_then(timestamp).map(|time| format!("{time:.3}"))
}

/// Returns `None` after the year 9999, which a foreign header may claim.
fn timestamp(time: SystemTime) -> Option<Timestamp> {
    Timestamp::try_from(time).ok()
}

fn stream_row(stream: &StreamSummary) -> [String; 4] {
    [
        stream.name.clone(),
        stream.scheduled.to_string(),
        stream.waiting.to_string(),
        stream.dead.to_string(),
    ]
}

fn stream_json(stream: &StreamSummary) -> anyhow::Result<String> {
    json_line(&json!({
        "stream": stream.name,
        "scheduled": stream.scheduled,
        "waiting": stream.waiting,
        "dead": stream.dead,
    }))
}

fn scheduled_row(scheduled: &ScheduledRecord) -> [String; 5] {
    let left = if scheduled.overdue.is_zero() {
        format!("{} s", scheduled.due_in.as_secs())
    } else {
        format!("{} s ago", scheduled.overdue.as_secs())
    };

    [
        time_cell(Some(scheduled.due)),
        left,
        type_of(scheduled).to_owned(),
        key_cell(&scheduled.record),
        payload_cell(&scheduled.record),
    ]
}

fn scheduled_json(scheduled: &ScheduledRecord) -> anyhow::Result<String> {
    #[derive(Serialize)]
    struct Line<'a> {
        due: Option<String>,
        /// Negative if the job is overdue.
        due_in_seconds: f64,
        r#type: &'static str,
        key: Option<JsonBytes<'a>>,
        payload: JsonBytes<'a>,
    }

    json_line(&Line {
        due: time_json(Some(scheduled.due)),
        due_in_seconds: scheduled.due_in.as_secs_f64() - scheduled.overdue.as_secs_f64(),
        r#type: type_of(scheduled),
        key: scheduled.record.key().map(|key| bytes_json(key)),
        payload: bytes_json(scheduled.record.payload()),
    })
}

fn type_of(scheduled: &ScheduledRecord) -> &'static str {
    if scheduled.is_repeated {
        "repeated"
    } else if scheduled.is_unique {
        "unique"
    } else {
        "delayed"
    }
}
