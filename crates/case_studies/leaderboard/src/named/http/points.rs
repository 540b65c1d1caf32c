//! Reads points from the body of a request, in any of its formats.

use axum::http::StatusCode;
use service::{__private::json_reason, Problem, request, trim_name};
use table::{ColumnChoice, Errors};

pub(super) use self::{csv::Layout, order::warning};
use crate::{Batch, named::batch::check_id};

mod columns;
mod csv;
mod entry;
mod json;
mod order;
#[cfg(test)]
mod tests;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// An object, or an array of them.
    Json,
    /// An object on each line.
    JsonLines,
    /// A table with the columns id, points and perhaps name.
    Csv,
    /// The fields of a form.
    Form,
}

impl Format {
    pub(super) fn detect(content_type: &str, body: &[u8]) -> Result<Self, Problem> {
        let media_type = content_type.split(';').next().unwrap_or_default();
        let first_byte = without_byte_order_mark(body).trim_ascii_start().first();

        Ok(match &*media_type.trim().to_ascii_lowercase() {
            "application/json" => Self::Json,
            "application/x-ndjson" | "application/jsonl" | "application/ndjson" => Self::JsonLines,
            "text/csv" | "text/tab-separated-values" => Self::Csv,
            // curl declares a form by default, even if it sends JSON. So the body decides.
            "" | "application/x-www-form-urlencoded" => match first_byte {
                Some(b'{' | b'[') => Self::Json,
                _ => Self::Form,
            },
            _ => {
                let detail = "unsupported Content-Type; send application/json, application/x-ndjson, \
                              text/csv or a form";
                return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
            }
        })
    }

    /// Reads the points for a board with this many decimals. For a table, also returns how it was read.
    pub(super) fn read(
        self,
        body: &[u8],
        choice: &ColumnChoice,
        decimals: u8,
    ) -> Result<(Batch, Option<Layout>), Problem> {
        if self != Self::Csv && !choice.is_empty() {
            return Err(Problem::bad_request(
                "the parameter columns applies only to CSV; remove it, or send text/csv",
            ));
        }

        let mut batch = Batch::with_decimals(decimals);
        let mut layout = None;

        match self {
            Self::Json => json::read(without_byte_order_mark(body), &mut batch)
                .map_err(|error| invalid(json_reason(&error)))?,
            Self::JsonLines => {
                json::read_lines(without_byte_order_mark(body), &mut batch)
                    .map_err(|errors| wrong_lines(&errors))?;
            }
            // The CSV reader gets the byte order mark too, because it detects the encoding.
            Self::Csv => {
                layout = Some(csv::read(body, choice, &mut batch).map_err(|errors| wrong_lines(&errors))?);
            }
            Self::Form => read_form(body, &mut batch)?,
        }

        if batch.is_empty() {
            return Err(invalid("the request contains no points"));
        }
        Ok((batch, layout))
    }
}

/// Reads the value of the parameter `columns`.
pub(super) fn parse_choice(text: &str) -> Result<ColumnChoice, Problem> {
    ColumnChoice::parse(text, &columns::NAMES)
        .map_err(|reason| Problem::bad_request(format!("columns: {reason}")))
}

fn read_form(body: &[u8], batch: &mut Batch) -> Result<(), Problem> {
    let fields = request::form(body, &["id", "points", "name", service::page::KEY_FIELD])?;
    let (Some(id), Some(points)) = (fields.get("id"), fields.get("points")) else {
        return Err(invalid("a form needs id and points fields"));
    };
    let name = fields.get("name").map(String::as_str);
    // No participant has an id that ends with a line break, for example.
    let id = if check_id(id).is_ok() { id } else { trim_name(id) };

    let points = entry::parse_points(points.trim(), batch.decimals()).map_err(invalid)?;
    entry::push(batch, id, points, name).map_err(invalid)
}

fn without_byte_order_mark(body: &[u8]) -> &[u8] {
    body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body)
}

fn wrong_lines(errors: &Errors) -> Problem {
    Problem::bad_request(errors.to_string())
}

fn invalid(reason: impl std::fmt::Display) -> Problem {
    Problem::bad_request(format!("these points are not valid: {reason}"))
}
