//! Formats titles, points and times, for pages and for JSON.

use clock::Time;
use jiff::{Timestamp, tz::TimeZone};
use service::page::grouped;

use crate::{BoardInfo, Calendar};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The title of a board, or its name if it has none.
pub(super) fn title(board: &BoardInfo) -> &str {
    if board.title.is_empty() {
        &board.name
    } else {
        &board.title
    }
}

/// Stored points as a program reads them: 123456 with 2 decimals is `1234.56`.
pub(super) fn plain_points(points: i64, decimals: u8) -> String {
    let (sign, integer, fraction) = split_points(points, decimals);
    format!("{sign}{integer}{fraction}")
}

/// Stored points as people read them: `1,234.56`.
pub(super) fn grouped_points(points: i64, decimals: u8) -> String {
    let (sign, integer, fraction) = split_points(points, decimals);
    format!("{sign}{}{fraction}", grouped(integer))
}

/// A time as `2026-12-21T13:30:00Z`.
pub(super) fn utc(time: Time) -> String {
    whole_seconds(time).to_string()
}

/// The end of the present season as `1 Jan 2027, 00:00 CET`, in the time zone of the board.
pub(super) fn season_end(board: &BoardInfo) -> String {
    let Some(ends) = board.season.ends else {
        return "never".to_owned();
    };

    let zone = board
        .options
        .calendar
        .as_ref()
        .map_or(TimeZone::UTC, Calendar::zone);
    let ends = whole_seconds(ends).to_zoned_datetime(zone);
    ends.strftime("%-d %b %Y, %H:%M %Z").to_string()
}

/// The sign, the whole part, and the fraction with its point.
fn split_points(points: i64, decimals: u8) -> (&'static str, u64, String) {
    let sign = if points < 0 { "-" } else { "" };
    let magnitude = points.unsigned_abs();
    if decimals == 0 {
        return (sign, magnitude, String::new());
    }

    let unit = 10_u64.saturating_pow(decimals.into());
    let width = usize::from(decimals);
    (sign, magnitude / unit, format!(".{:0width$}", magnitude % unit))
}

fn whole_seconds(time: Time) -> Timestamp {
    // Every `Time` is within the range of a timestamp.
    let seconds = (time.as_nanos() / NANOS_PER_SECOND).cast_signed();
    Timestamp::from_second(seconds).unwrap_or_default()
}
