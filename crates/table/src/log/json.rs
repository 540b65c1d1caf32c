//! One JSON object a line. A nested member is the field `request.remote_ip`.

use std::borrow::Cow;

use serde_json::{Map, Value};

use super::{Line, LogError};
use crate::records::{Cells, trim};

/// Bounds the work for each line if the names of members are data.
const MAX_FIELDS: usize = 500;

pub(super) struct JsonLines {
    /// For each field that the first lines have, the names of the members that lead to it.
    paths: Vec<Vec<String>>,
}

impl JsonLines {
    pub(super) fn new(sample: &[Line]) -> Result<Self, LogError> {
        if starts_document(&sample[0].text) {
            return Err(LogError::NeedsConversion {
                reason: "this JSON is not one object a line",
                command: "`jq -c '.[]' FILE` or `jq -c . FILE`",
            });
        }

        let mut json = Self { paths: Vec::new() };
        for object in sample.iter().filter_map(|line| parse(&line.text).ok()) {
            json.add_paths(&object, &mut Vec::new());
        }

        if json.paths.is_empty() {
            let reason = parse(&sample[0].text)
                .err()
                .unwrap_or_else(|| "no members".to_owned());
            return Err(LogError::Other(format!("line {}: {reason}", sample[0].number)));
        }
        Ok(json)
    }

    fn add_paths(&mut self, object: &Map<String, Value>, path: &mut Vec<String>) {
        for (name, value) in object {
            path.push(name.clone());
            if let Value::Object(inner) = value {
                self.add_paths(inner, path);
            } else if self.paths.len() < MAX_FIELDS && !self.paths.contains(path) {
                self.paths.push(path.clone());
            }
            path.pop();
        }
    }

    pub(super) fn fields(&self) -> Vec<String> {
        self.paths.iter().map(|path| path.join(".")).collect()
    }

    pub(super) fn cells(&self, line: &str) -> Result<Cells<'static>, String> {
        let mut object = Value::Object(parse(line)?);
        let cells = self.paths.iter().map(|path| take_cell(&mut object, path));
        Ok(cells.map(Cow::Owned).collect())
    }
}

/// Whether the line looks like a JSON object. A GUID in braces does not.
pub(super) fn starts_object(line: &str) -> bool {
    let members = trim(line).strip_prefix('{');
    members.is_some_and(|members| trim(members).starts_with(['"', '\'']))
}

/// Whether the line begins an array, or an object that is spread over several lines.
pub(super) fn starts_document(line: &str) -> bool {
    matches!(trim(line), "[" | "{") || trim(line).strip_prefix('[').is_some_and(starts_object)
}

fn parse(line: &str) -> Result<Map<String, Value>, String> {
    match serde_json::from_str(trim(line)) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err("not a JSON object".to_owned()),
        Err(error) => Err(format!("invalid JSON at column {}", error.column())),
    }
}

/// Moves the value at `path` out of `object`, as text. It is empty if the member is missing.
fn take_cell(object: &mut Value, path: &[String]) -> String {
    let member = path.iter().try_fold(object, |value, name| value.get_mut(name));
    match member.map(Value::take) {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text,
        Some(other) => other.to_string(),
    }
}
