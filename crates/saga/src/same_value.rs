//! Decides whether a repeated id comes with the value that its saga began with.
//!
//! A saga's value need not implement `PartialEq`, so both are compared as JSON. The same value can have different
//! JSON, though: hash maps and sets have no fixed order, and a release may add, drop or rename fields. Refusing a
//! true retry would hide the outcome of a saga from its client, so in doubt, two values count as the same.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use backends::__private::json;
use serde_json::Value as Json;

use crate::Value;

/// How many nested arrays are checked for their order. Each level hashes all that it contains, so without a limit, a
/// large and deeply nested value would block its thread for seconds.
const MAX_ORDERED_DEPTH: u32 = 8;

/// The names of the fields in a value, at every depth. The elements of an array share one `Fields`.
#[derive(Default)]
struct Fields(HashMap<String, Self>);

/// Reads JSON as the saga's value, and returns how this release writes that.
///
/// The comparison needs nothing else of the value's type, so it is compiled here and not in each user's crate.
type Rewrite = fn(&[u8]) -> Option<Vec<u8>>;

/// Returns whether `given`, which this release has written, is the same `T` as `stored`, which any release may
/// have written. Both are JSON.
pub(crate) fn is_same_value<T: Value>(stored: &[u8], given: &[u8]) -> bool {
    let rewrite: Rewrite = |json| json::to_vec(&json::from_slice::<T>(json).ok()?).ok();
    stored == given || compare(stored, given, rewrite).unwrap_or(true)
}

/// Returns `None` if this release cannot tell.
fn compare(stored: &[u8], given: &[u8], rewrite: Rewrite) -> Option<bool> {
    let as_this_release = |json: &[u8]| json::from_slice::<Json>(&rewrite(json)?).ok();

    let as_written: Json = json::from_slice(stored).ok()?;
    let mut stored = as_this_release(stored)?;
    let mut given = as_this_release(given)?;

    // A field that the stored value gets only from its default is new. The first request could not set it.
    let written_fields = Fields::of(&as_written);
    let read_fields = Fields::of(&stored);
    let remove_new_fields = |value: &mut Json| remove_fields(value, &read_fields, &written_fields);
    remove_new_fields(&mut stored);
    remove_new_fields(&mut given);

    let expected = unordered_hash(&stored);
    if unordered_hash(&given) != expected {
        return Some(false);
    }
    if given == stored {
        return Some(true);
    }

    // Only the order in some arrays differs. That matters in a list or a tuple, but not in a set, and JSON does
    // not show which is which. So we repeat an element in each such array: only a set drops it again.
    let is_read_as_stored = |value: &Json| {
        let read = json::to_vec(value).ok();
        read.and_then(|json| as_this_release(&json))
            .is_some_and(|mut read| {
                remove_new_fields(&mut read);
                unordered_hash(&read) == expected
            })
    };
    if !is_read_as_stored(&given) {
        // The experiment would fail for another reason, such as an integer of more than 64 bits.
        return None;
    }

    repeat_in_reordered_arrays(&mut given, &stored, 0);
    Some(is_read_as_stored(&given))
}

/// Removes the fields that are in `fields`, but not in `except`.
fn remove_fields(value: &mut Json, fields: &Fields, except: &Fields) {
    match value {
        Json::Array(elements) => {
            for element in elements {
                remove_fields(element, fields, except);
            }
        }
        Json::Object(members) => members.retain(|name, member| {
            let Some(fields) = fields.0.get(name) else {
                return true;
            };
            let Some(except) = except.0.get(name) else {
                return false;
            };

            remove_fields(member, fields, except);
            true
        }),
        _ => {}
    }
}

/// Repeats an element in each array of `value` that has another order in `other`. Both have the same
/// [`unordered_hash`], and lie within `depth` arrays.
fn repeat_in_reordered_arrays(value: &mut Json, other: &Json, depth: u32) {
    match (value, other) {
        (Json::Array(elements), Json::Array(others)) if depth < MAX_ORDERED_DEPTH => {
            let hashes = elements.iter().map(unordered_hash);
            if !hashes.eq(others.iter().map(unordered_hash)) {
                elements.extend(elements.first().cloned());
                return;
            }

            for (element, other) in elements.iter_mut().zip(others) {
                repeat_in_reordered_arrays(element, other, depth + 1);
            }
        }
        (Json::Object(members), Json::Object(others)) => {
            for (name, member) in members {
                if let Some(other) = others.get(name) {
                    repeat_in_reordered_arrays(member, other, depth);
                }
            }
        }
        _ => {}
    }
}

/// A hash that does not depend on the order in arrays and objects.
fn unordered_hash(value: &Json) -> u64 {
    match value {
        Json::Null => hash_of(0_u8),
        Json::Bool(flag) => hash_of((1_u8, flag)),
        Json::Number(number) => hash_of((2_u8, number)),
        Json::String(text) => hash_of((3_u8, text)),
        Json::Array(elements) => {
            let hashes = elements.iter().map(unordered_hash);
            hash_of((4_u8, hashes.fold(0, u64::wrapping_add)))
        }
        Json::Object(members) => {
            let hashes = members
                .iter()
                .map(|(name, member)| hash_of((name, unordered_hash(member))));
            hash_of((5_u8, hashes.fold(0, u64::wrapping_add)))
        }
    }
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Fields {
    fn of(value: &Json) -> Self {
        let mut fields = Self::default();
        fields.add(value);
        fields
    }

    fn add(&mut self, value: &Json) {
        match value {
            Json::Array(elements) => {
                for element in elements {
                    self.add(element);
                }
            }
            Json::Object(members) => {
                for (name, member) in members {
                    self.0.entry(name.clone()).or_default().add(member);
                }
            }
            _ => {}
        }
    }
}
