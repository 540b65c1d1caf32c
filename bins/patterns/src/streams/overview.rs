//! `patterns streams list`: the streams of a storage.

use std::time::SystemTime;

use backends::Backend;
use jiff::Timestamp;
use serde_json::json;
use streams::__private::{StreamSummary, list_streams};

use super::{json_line, table};

pub(super) async fn list(backend: &Backend, json: bool) -> anyhow::Result<String> {
    let streams = list_streams(backend).await?;

    if json {
        streams.iter().map(stream_json).collect()
    } else {
        let header = ["STREAM", "WAITING", "DEAD"];
        Ok(table(header, streams.iter().map(stream_row)))
    }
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

fn stream_row(stream: &StreamSummary) -> [String; 3] {
    [
        stream.name.clone(),
        stream.waiting.to_string(),
        stream.dead.to_string(),
    ]
}

fn stream_json(stream: &StreamSummary) -> anyhow::Result<String> {
    json_line(&json!({
        "stream": stream.name,
        "waiting": stream.waiting,
        "dead": stream.dead,
    }))
}
