//! Reads points from the body of a request.

use std::{borrow::Cow, fmt};

use axum::http::StatusCode;
use serde::{
    Deserialize, Deserializer,
    de::{Error as _, SeqAccess, Visitor},
};
use service::Problem;

use super::reason;
use crate::{Batch, Entry};

/// The format of a body, by its content type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// An object, or an array of them.
    Json,
    /// An object on each line.
    Lines,
    /// An id, points and perhaps a name on each line.
    Csv,
    /// The fields of a form.
    Form,
}

impl Format {
    pub(super) fn new(content_type: &str, body: &[u8]) -> Result<Self, Problem> {
        let kind = content_type
            .split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase();

        let is_json = || matches!(body.trim_ascii_start().first(), Some(b'{' | b'['));
        Ok(match &*kind {
            "application/json" => Self::Json,
            // The default content type of curl.
            "" | "application/x-www-form-urlencoded" => {
                if is_json() {
                    Self::Json
                } else {
                    Self::Form
                }
            }
            "application/x-ndjson" | "application/jsonl" | "application/ndjson" => Self::Lines,
            "text/csv" => Self::Csv,
            _ => {
                let detail = "send application/json, application/x-ndjson, text/csv or a form";
                return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
            }
        })
    }

    pub(super) fn read(self, body: &[u8]) -> Result<Batch, Problem> {
        let batch = match self {
            Self::Json => {
                serde_json::from_slice::<Points>(body)
                    .map_err(|error| wrong(&error))?
                    .0
            }
            Self::Lines => lines(body, |line, batch| {
                let item: Item<'_> = serde_json::from_slice(line).map_err(|error| error.to_string())?;
                item.push(batch).map_err(|error| reason(&error))
            })?,
            Self::Csv => csv(body)?,
            Self::Form => form(body)?,
        };

        if batch.is_empty() {
            return Err(wrong(&"the request contains no points"));
        }
        Ok(batch)
    }
}

fn wrong(why: &dyn fmt::Display) -> Problem {
    Problem::bad_request(format!("these points are not valid: {why}"))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Item<'a> {
    #[serde(borrow)]
    id: Cow<'a, str>,
    points: i64,
    name: Option<Cow<'a, str>>,
}

impl Item<'_> {
    fn push(&self, batch: &mut Batch) -> backends::Result<()> {
        batch.push(Entry {
            id: &self.id,
            points: self.points,
            name: self.name.as_deref(),
        })
    }
}

/// An object, or an array of them.
struct Points(Batch);

impl<'de> Deserialize<'de> for Points {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Items;

        impl<'de> Visitor<'de> for Items {
            type Value = Batch;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object with id and points, or an array of them")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Batch, A::Error> {
                let mut batch = Batch::default();
                while let Some(item) = items.next_element::<Item<'de>>()? {
                    item.push(&mut batch)
                        .map_err(|error| A::Error::custom(reason(&error)))?;
                }
                Ok(batch)
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(self, fields: A) -> Result<Batch, A::Error> {
                let item = Item::deserialize(serde::de::value::MapAccessDeserializer::new(fields))?;
                let mut batch = Batch::default();
                item.push(&mut batch)
                    .map_err(|error| A::Error::custom(reason(&error)))?;
                Ok(batch)
            }
        }

        deserializer.deserialize_any(Items).map(Self)
    }
}

/// Reads each line that is not empty. An error names the line.
fn lines(
    body: &[u8],
    mut read: impl FnMut(&[u8], &mut Batch) -> Result<(), String>,
) -> Result<Batch, Problem> {
    let mut batch = Batch::default();
    for (number, line) in body.split(|byte| *byte == b'\n').enumerate() {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if !line.is_empty() {
            read(line, &mut batch).map_err(|why| wrong(&format!("line {}: {why}", number + 1)))?;
        }
    }

    Ok(batch)
}

fn csv(body: &[u8]) -> Result<Batch, Problem> {
    let mut is_first = true;
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    lines(body, |line, batch| {
        let may_be_head = std::mem::take(&mut is_first);
        let line = str::from_utf8(line).map_err(|_| "it is not UTF-8".to_owned())?;
        let mut fields = Fields(Some(line));
        let id = fields.next();
        let points = fields.next();
        let name = fields.next();

        if fields.0.is_some() {
            return Err("it has more than id, points and name".to_owned());
        }

        let (Some(id), Some(points)) = (id, points) else {
            return Err("it needs an id and points, separated by a comma".to_owned());
        };

        let Ok(points) = points.trim().parse() else {
            // The first line may have the names of the columns.
            let is_head = may_be_head && points.trim().eq_ignore_ascii_case("points");
            return if is_head {
                Ok(())
            } else {
                Err(format!("{points:?} is not a whole number of points"))
            };
        };

        let entry = Entry {
            id: &id,
            points,
            name: name.as_deref(),
        };
        batch.push(entry).map_err(|error| reason(&error))
    })
}

/// The fields of a line of CSV (RFC 4180).
struct Fields<'a>(Option<&'a str>);

impl<'a> Iterator for Fields<'a> {
    type Item = Cow<'a, str>;

    fn next(&mut self) -> Option<Cow<'a, str>> {
        let rest = self.0?;
        let Some(quoted) = rest.strip_prefix('"') else {
            let (field, rest) = match rest.split_once(',') {
                Some((field, rest)) => (field, Some(rest)),
                None => (rest, None),
            };
            self.0 = rest;
            return Some(Cow::Borrowed(field));
        };

        // A quote ends the field, unless it is doubled.
        let mut field = String::new();
        let mut rest = quoted;
        while let Some((part, after)) = rest.split_once('"') {
            field += part;
            rest = after;

            let Some(after) = rest.strip_prefix('"') else {
                break;
            };

            field.push('"');
            rest = after;
        }

        // What follows a quote without a comma is taken for another field, which is then refused.
        self.0 = (!rest.is_empty()).then(|| rest.strip_prefix(',').unwrap_or(rest));
        Some(Cow::Owned(field))
    }
}

fn form(body: &[u8]) -> Result<Batch, Problem> {
    let mut id = None;
    let mut points = None;

    let mut name = None;
    for (field, value) in url::form_urlencoded::parse(body) {
        match &*field {
            "id" => id = Some(value),
            "points" => points = Some(value),
            "name" => name = Some(value),
            _ => return Err(wrong(&format!("{field:?} is not one of id, points and name"))),
        }
    }

    let (Some(id), Some(points)) = (id, points) else {
        return Err(wrong(&"a form needs id and points"));
    };

    let points = points
        .trim()
        .parse()
        .map_err(|_| wrong(&format!("{points:?} is not a whole number")))?;
    let mut batch = Batch::default();

    let entry = Entry {
        id: id.trim(),
        points,
        name: name.as_deref().map(str::trim),
    };

    batch.push(entry).map_err(|error| wrong(&reason(&error)))?;
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(kind: &str, body: &str) -> Result<Vec<(String, i64, Option<String>)>, String> {
        let batch = Format::new(kind, body.as_bytes()).and_then(|format| format.read(body.as_bytes()));
        let batch = batch.map_err(|problem| problem.detail().to_owned())?;
        Ok(batch
            .iter()
            .map(|entry| (entry.id.into(), entry.points, entry.name.map(Into::into)))
            .collect())
    }

    #[test]
    fn all_formats_have_the_same_points() {
        let both = vec![
            ("ann".to_owned(), 3, Some("Ann \"A\", x".to_owned())),
            ("ben".to_owned(), -4, None),
        ];

        for (kind, body) in [
            (
                "application/json",
                r#"[{"id":"ann","points":3,"name":"Ann \"A\", x"},{"id":"ben","points":-4}]"#,
            ),
            (
                "application/x-ndjson",
                "{\"id\":\"ann\",\"points\":3,\"name\":\"Ann \\\"A\\\", x\"}\n\n{\"id\":\"b\\u0065n\",\"points\":-4}\r\n",
            ),
            (
                "text/csv; charset=utf-8",
                "\u{feff}id,points,name\r\nann,3,\"Ann \"\"A\"\", x\"\r\nben,-4\r\n",
            ),
            ("TEXT/CSV", "ann,3,\"Ann \"\"A\"\", x\"\n\"ben\", -4,"),
        ] {
            assert_eq!(read(kind, body), Ok(both.clone()), "{kind}");
        }

        for (kind, body) in [
            ("", r#"{"id":"ben","points":-4}"#),
            (
                "application/x-www-form-urlencoded",
                " {\"points\":-4,\"id\":\"ben\"}",
            ),
            ("application/x-www-form-urlencoded", "id=ben&points=-4"),
            ("application/x-www-form-urlencoded", "id=+ben+&points=-4&name="),
        ] {
            assert_eq!(read(kind, body), Ok(both[1..].to_vec()), "{kind} {body}");
        }
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        for (kind, body, why) in [
            ("application/json", "[]", "contains no points"),
            ("application/json", "7", "an object with id and points"),
            (
                "application/json",
                r#"[{"id":"ann","points":3.5}]"#,
                "line 1 column",
            ),
            (
                "application/json",
                r#"[{"id":"ann","points":3},{"id":"","points":3}]"#,
                "not a valid id",
            ),
            (
                "application/json",
                r#"{"id":"ann","points":3,"score":1}"#,
                "unknown field `score`",
            ),
            (
                "application/x-ndjson",
                "{\"id\":\"ann\",\"points\":3}\n{\"id\":\"ann\"}",
                "line 2: missing field `points`",
            ),
            ("text/csv", "ann,3\nben", "line 2: it needs an id and points"),
            (
                "text/csv",
                "ann,3\nid,points",
                "line 2: \"points\" is not a whole number",
            ),
            ("text/csv", "ann,3\nben,4,Ben,x", "line 2: it has more"),
            ("text/csv", "ann,3,\"Ann\"x", "line 1: it has more"),
            ("text/csv", "\"ann,3", "line 1: \"ann\" is not a whole number"),
            (
                "text/csv",
                "ann,3\nben,99999999999999999",
                "line 2: 99999999999999999 points are too many",
            ),
            (
                "application/x-www-form-urlencoded",
                "id=ann",
                "a form needs id and points",
            ),
            (
                "application/x-www-form-urlencoded",
                "id=ann&points=1&score=2",
                "\"score\" is not one of",
            ),
            ("application/xml", "<a/>", "send application/json"),
        ] {
            let error = read(kind, body).unwrap_err();
            assert!(error.contains(why), "{body}: {error}");
        }
    }
}
