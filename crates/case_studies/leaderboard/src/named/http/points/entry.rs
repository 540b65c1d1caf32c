//! Turns the values that a format has read into an entry of a batch. Errors are sentences for the client.

use service::{quote, trim_name};
use table::Decimal;

use crate::{
    Batch, Entry, MAX_POINTS,
    named::http::{format::plain_points, problems::reason},
};

/// The id stays as it is, because only the store knows whether the spaces around it matter.
pub(super) fn push(batch: &mut Batch, id: &str, points: i64, name: Option<&str>) -> Result<(), String> {
    let name = name.map(trim_name);
    batch
        .push(Entry { id, points, name })
        .map_err(|error| reason(&error))
}

/// Parses a number as programs write it, and [scales](scale_points) it.
pub(super) fn parse_points(text: &str, decimals: u8) -> Result<i64, String> {
    // The common case needs no arithmetic; `push` checks the range.
    if decimals == 0
        && let Ok(points) = text.parse()
    {
        return Ok(points);
    }

    match Decimal::parse(text) {
        Some(number) => scale_points(number, decimals),
        None => Err(format!("{} is not a number like 1234 or 1234.5", quote(text))),
    }
}

/// The points that a board with this many decimals stores for a number. Nothing is rounded.
pub(super) fn scale_points(number: Decimal, decimals: u8) -> Result<i64, String> {
    // Scaling fails if it would drop digits, or overflow.
    match number.scaled(decimals.into()) {
        Some(points) if points.unsigned_abs() <= MAX_POINTS as u128 => Ok(points as i64),
        None if number.to_string().contains('.') => Err(format!(
            "{number} has more decimals than the board, which has {decimals}"
        )),
        _ => Err(format!(
            "{number} points are too many: up to {} are allowed, positive or negative",
            plain_points(MAX_POINTS, decimals)
        )),
    }
}
