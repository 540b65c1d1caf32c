//! Reads points in JSON. Entries go into the batch while they are parsed, so a long array is refused before
//! it takes memory.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer as _,
    de::{Error as _, MapAccess, SeqAccess, Visitor, value::MapAccessDeserializer},
};
use serde_json::value::RawValue;
use service::__private::json_reason;
use table::{Errors, LineError};

use super::entry;
use crate::Batch;

/// Reads an object, or an array of them.
pub(super) fn read(body: &[u8], batch: &mut Batch) -> serde_json::Result<()> {
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    deserializer.deserialize_any(IntoBatch(batch))?;
    deserializer.end()
}

/// Reads an object from each line that is not blank.
pub(super) fn read_lines(body: &[u8], batch: &mut Batch) -> Result<(), Errors> {
    let lines = (1..).zip(body.split(|byte| *byte == b'\n'));
    let lines = lines.filter(|(_, line)| !line.trim_ascii().is_empty());

    let mut errors = Errors::new();
    for (entry_index, (line_number, line)) in lines.enumerate() {
        if entry_index == Batch::MAX_LEN {
            errors.push(LineError::new(
                line_number,
                format!(
                    "a request has up to {} entries, and this one exceeds that limit; split it into smaller requests",
                    Batch::MAX_LEN
                ),
            ));
            break;
        }

        let item = serde_json::from_slice::<Item<'_>>(line).map_err(|error| json_reason(&error));
        if let Err(reason) = item.and_then(|item| item.push_to(batch)) {
            errors.push(LineError::new(line_number, reason));
        }
    }

    errors.into_result()
}

/// An entry. Id and points stay as they were written, since a float would lose digits.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Item<'a> {
    #[serde(borrow)]
    id: &'a RawValue,
    #[serde(borrow)]
    points: &'a RawValue,
    name: Option<String>,
}

impl Item<'_> {
    fn push_to(&self, batch: &mut Batch) -> Result<(), String> {
        let id = parse_id(self.id.get()).ok_or("an id must be a string or a whole number")?;
        let points = entry::parse_points(self.points.get(), batch.decimals())?;
        entry::push(batch, &id, points, self.name.as_deref())
    }
}

/// The id that a JSON value stands for: `1042` is the same as `"1042"`.
fn parse_id(json: &str) -> Option<Cow<'_, str>> {
    let digits = json.strip_prefix('-').unwrap_or(json);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(json.into());
    }

    // Only a string with escapes has to be decoded and copied.
    let text = json.strip_prefix('"')?.strip_suffix('"')?;
    if text.contains('\\') {
        serde_json::from_str::<String>(json).ok().map(Cow::Owned)
    } else {
        Some(text.into())
    }
}

/// Adds an object, or the objects of an array, to a batch.
struct IntoBatch<'a>(&'a mut Batch);

impl<'de> Visitor<'de> for IntoBatch<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with id and points, or an array of them")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element::<Item<'de>>()? {
            item.push_to(self.0).map_err(A::Error::custom)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<(), A::Error> {
        let item = Item::deserialize(MapAccessDeserializer::new(members))?;
        item.push_to(self.0).map_err(A::Error::custom)
    }
}
