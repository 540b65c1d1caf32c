//! Reads an event whose variant had another name when it was stored.
//!
//! serde writes the name of the variant into the payload, as its *tag*. The payload keeps that form, because
//! upcasts and other programs depend on it. So the tag is replaced when the event is read.
//!
//! ```text
//! "Opened"                              a variant without fields
//! {"Deposited": {"cents": 5}}           any other variant
//! {"type": "Deposited", "cents": 5}     with #[serde(tag = "type")], and likewise with `content`
//! ```

use std::{collections::BTreeMap, error, fmt, iter, mem::discriminant};

use serde::de::{
    self, DeserializeOwned,
    value::{MapDeserializer, StrDeserializer},
};
use serde_json::value::RawValue;

/// A tag that no variant has.
const UNKNOWN_TAG: &str = "\0";

/// Decodes `payload` as the only variant for which `has_kind` holds. `variant` is its name in Rust.
pub(crate) fn decode_renamed<E: DeserializeOwned>(
    payload: &[u8],
    variant: &str,
    has_kind: impl Fn(&E) -> bool,
) -> Option<E> {
    let untagged = Untagged::parse::<E>(payload)?;

    // An attribute such as `rename_all` may give the variant another tag than its name, so each is tried.
    let tags = untagged.known_tags.iter().copied().chain([variant]);
    let mut events = tags
        .filter_map(|tag| backends::__private::json::from_slice(untagged.with_tag(tag).as_bytes()).ok())
        .filter(has_kind);

    // If several variants of one kind accept the content, any choice could be a misreading.
    let event = events.next()?;
    events
        .all(|other| discriminant(&other) == discriminant(&event))
        .then_some(event)
}

/// The text of a payload before and after its tag, and the tags that the type accepts there.
struct Untagged {
    before: String,
    after: String,
    known_tags: &'static [&'static str],
}

impl Untagged {
    fn parse<E: DeserializeOwned>(payload: &[u8]) -> Option<Self> {
        let outer_tags = known_tags(&E::deserialize(StrDeserializer::new(UNKNOWN_TAG)));
        let Ok(fields) = backends::__private::json::from_slice::<BTreeMap<String, &RawValue>>(payload) else {
            backends::__private::json::from_slice::<String>(payload).ok()?;
            return Some(Self {
                before: String::new(),
                after: String::new(),
                known_tags: outer_tags?,
            });
        };

        if let Some(known_tags) = outer_tags {
            let content = fields.values().next().filter(|_| fields.len() == 1)?;
            return Some(Self {
                before: "{".to_owned(),
                after: format!(":{content}}}"),
                known_tags,
            });
        }

        let (tag_field, known_tags) = fields.keys().find_map(|field| {
            let probe = MapDeserializer::new(iter::once((field.as_str(), UNKNOWN_TAG)));
            Some((field, known_tags(&E::deserialize(probe))?))
        })?;

        let mut after = String::new();
        for (field, value) in fields.iter().filter(|(field, _)| *field != tag_field) {
            after.extend([",", &quote(field), ":", value.get()]);
        }
        after.push('}');

        Some(Self {
            before: format!("{{{}:", quote(tag_field)),
            after,
            known_tags,
        })
    }

    fn with_tag(&self, tag: &str) -> String {
        format!("{}{}{}", self.before, quote(tag), self.after)
    }
}

/// The tags that a type has listed when it was given [`UNKNOWN_TAG`]; `None` if it expects no tag there.
const fn known_tags<E>(probed: &Result<E, ProbeError>) -> Option<&'static [&'static str]> {
    match probed {
        // A type with `#[serde(other)]` accepts any tag, and lists none.
        Ok(_) => Some(&[]),
        Err(ProbeError(tags)) => *tags,
    }
}

fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Keeps the list of tags that serde passes with an unknown one. There is no other way to learn them.
#[derive(Debug)]
struct ProbeError(Option<&'static [&'static str]>);

impl de::Error for ProbeError {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(None)
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self(Some(expected))
    }
}

impl fmt::Display for ProbeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the tag is not known")
    }
}

impl error::Error for ProbeError {}
