//! Parses the replies of Redis to the commands and scripts of `RedisStore`. Each function returns `None`
//! for a reply of an unexpected form.
//!
//! An event has a *number* in the log of its shard, and a *version* in its stream.

use ::redis::Value;
use backends::__private::redis::{number, numbers, text};

use crate::{
    Appended, Checkpoint, Position,
    backend::{Batch, Register},
};

// The first number in a reply of `append.lua`.
const APPENDED: u64 = 0;
const CONFLICT: u64 = 1;
const REPEATED: u64 = 2;

// The first number in a reply of `save.lua`.
const NOT_SAVED: u64 = 0;
const SAVED: u64 = 1;

/// The reply to an append.
#[derive(Debug, PartialEq)]
pub(super) enum Append {
    Appended(Appended),
    /// The stream is at this version instead of the expected one.
    Conflict(u64),
    /// The command with this index, from 0, was appended before.
    Repeated(usize, Appended),
}

struct Event<'a> {
    number: u64,
    stream: &'a str,
    version: u64,
    /// The name of the event's type, and the version of its schema.
    kind: (&'a str, u32),
    payload: &'a [u8],
    metadata: &'a [u8],
    stamp: u64,
}

/// Parses a reply of `append.lua`.
pub(super) fn append(reply: &Value, shard: u32) -> Option<Append> {
    let appended = |version, number| Appended {
        version,
        position: Position { shard, number },
    };

    match *numbers(reply)? {
        [APPENDED, version, number] => Some(Append::Appended(appended(version, number))),
        [CONFLICT, version] => Some(Append::Conflict(version)),
        // Lua counts the commands from 1.
        [REPEATED, ordinal, version, number] => Some(Append::Repeated(
            usize::try_from(ordinal).ok()?.checked_sub(1)?,
            appended(version, number),
        )),
        _ => None,
    }
}

/// Parses the end of a command, which is stored as `version:number`.
pub(super) fn command(reply: &Value, shard: u32) -> Option<Appended> {
    let (version, number) = text(reply)?.split_once(':')?;
    let position = Position {
        shard,
        number: number.parse().ok()?,
    };

    Some(Appended {
        version: version.parse().ok()?,
        position,
    })
}

/// Parses the end of a log, and its events after `after`, which must have no gap.
pub(super) fn log(end: &Value, entries: &Value, shard: u32, after: u64) -> Option<(u64, Batch)> {
    events(end, entries, shard, after, |event| event.number)
}

/// Parses the version of a stream, and its events after `after`, which must have no gap.
pub(super) fn stream(end: &Value, entries: &Value, shard: u32, after: u64) -> Option<(u64, Batch)> {
    events(end, entries, shard, after, |event| event.version)
}

/// Splits the reply of a script that returns two values.
pub(super) fn pair(reply: Value) -> Option<[Value; 2]> {
    let Value::Array(parts) = reply else { return None };
    parts.try_into().ok()
}

/// Parses events whose `ordinal`, the number or the version, counts up from `after`. `end` is the ordinal of
/// the last event that exists, and is returned with the batch.
fn events(
    end: &Value,
    entries: &Value,
    shard: u32,
    after: u64,
    ordinal: fn(&Event<'_>) -> u64,
) -> Option<(u64, Batch)> {
    let Value::Array(entries) = entries else {
        return None;
    };

    let end = number(end)?;
    let mut batch = Batch::builder(shard);
    let mut last_ordinal = after;
    let mut last_number = 0;
    for entry in entries {
        let event = event(entry)?;
        // The ordinals must have no gap. The numbers must grow, also in a stream, where they may skip some.
        if ordinal(&event) != last_ordinal + 1 || event.number <= last_number {
            return None;
        }

        if !batch.push(
            event.number,
            event.stream,
            event.version,
            event.kind,
            event.payload,
            event.metadata,
        ) {
            // The batch is full.
            break;
        }

        batch.set_stamp(event.stamp);
        last_ordinal += 1;
        last_number = event.number;
    }

    // If `end` says that there are events after `after`, the reply must contain at least one.
    if after < end && last_ordinal == after {
        return None;
    }

    let is_end = last_ordinal >= end;
    Some((end, batch.build(is_end)))
}

/// Parses an entry: its id, such as `4711-0`, and its fields in a fixed order. Later releases may add fields.
fn event(entry: &Value) -> Option<Event<'_>> {
    let Value::Array(parts) = entry else { return None };
    let [id, Value::Array(fields)] = &parts[..] else {
        return None;
    };

    // Names and values alternate, and the names are skipped.
    let [
        _,
        stream,
        _,
        version,
        _,
        kind,
        _,
        kind_version,
        _,
        Value::BulkString(payload),
        optional_fields @ ..,
    ] = &fields[..]
    else {
        return None;
    };

    let mut metadata = &[][..];
    let mut stamp = 0;
    for [name, value] in optional_fields.as_chunks().0 {
        match (text(name), value) {
            (Some("m"), Value::BulkString(bytes)) => metadata = bytes,
            (Some("st"), value) => stamp = text(value)?.parse().ok()?,
            _ => {}
        }
    }

    Some(Event {
        number: text(id)?.strip_suffix("-0")?.parse().ok()?,
        stream: text(stream)?,
        version: text(version)?.parse().ok()?,
        kind: (text(kind)?, text(kind_version)?.parse().ok()?),
        payload,
        metadata,
        stamp,
    })
}

/// Parses a register, a named value for a checkpoint or a snapshot: its revision, then its value.
pub(super) fn register(reply: &Value) -> Option<Register> {
    let Value::Array(fields) = reply else { return None };
    let [revision, Value::BulkString(value)] = &fields[..] else {
        return None;
    };

    Some(Register {
        revision: text(revision)?.parse().ok()?,
        value: value[..].into(),
    })
}

/// The new revision, or the one that was found instead of the expected one.
pub(super) fn saved(reply: &Value) -> Option<Result<u64, u64>> {
    match *numbers(reply)? {
        [SAVED, revision] => Some(Ok(revision)),
        [NOT_SAVED, found] => Some(Err(found)),
        _ => None,
    }
}

/// The number of shards.
pub(super) fn shards(reply: &Value) -> Option<u32> {
    let shards = text(reply)?.parse().ok()?;
    (1..=Checkpoint::MAX_SHARDS).contains(&shards).then_some(shards)
}

/// A stored number; 0 if the key does not exist.
pub(super) fn number_or_zero(reply: &Value) -> Option<u64> {
    if is_missing(reply) {
        Some(0)
    } else {
        text(reply)?.parse().ok()
    }
}

/// Returns whether the key, or all requested fields, do not exist.
pub(super) fn is_missing(reply: &Value) -> bool {
    match reply {
        Value::Array(fields) => !fields.is_empty() && fields.iter().all(|field| *field == Value::Nil),
        reply => *reply == Value::Nil,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bulk(text: &str) -> Value {
        Value::BulkString(text.into())
    }

    fn entry(number: u64, version: u64) -> Value {
        let id = format!("{number}-0");
        let version = version.to_string();
        let fields = ["s", "a-b", "v", &version, "k", "done", "kv", "1", "p", "x"]
            .map(bulk)
            .to_vec();
        Value::Array(vec![bulk(&id), Value::Array(fields)])
    }

    /// Parses a log that ends at the number `end`, read after number 2.
    fn read_log(end: i64, entries: Vec<Value>) -> Option<(u64, Batch)> {
        log(&Value::Int(end), &Value::Array(entries), 0, 2)
    }

    /// Parses a stream that ends at the version `end`, read from its start.
    fn read_stream(end: i64, entries: Vec<Value>) -> Option<(u64, Batch)> {
        stream(&Value::Int(end), &Value::Array(entries), 0, 0)
    }

    #[test]
    fn a_reply_with_missing_or_unordered_events_is_refused() {
        let (end, batch) = read_log(9, vec![entry(3, 1), entry(4, 7)]).unwrap();
        assert_eq!((end, batch.len(), batch.is_end()), (9, 2, false));
        assert!(read_stream(2, vec![entry(3, 1), entry(9, 2)]).unwrap().1.is_end());

        // The first event is missing, a later one is missing, a number repeats, and all are missing.
        for entries in [
            vec![entry(4, 1)],
            vec![entry(3, 1), entry(5, 2)],
            vec![entry(3, 1), entry(3, 2)],
            vec![],
        ] {
            assert!(read_log(9, entries.clone()).is_none(), "{entries:?}");
        }

        // The versions are in order, but the numbers fall.
        assert!(read_stream(2, vec![entry(9, 1), entry(3, 2)]).is_none());
    }

    fn anything() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Nil),
            Just(Value::Okay),
            any::<i64>().prop_map(Value::Int),
            "[0-9]{0,20}(-0|:[0-9]{1,3})?".prop_map(|text| bulk(&text)),
            (0..4_u64, 0..4_u64).prop_map(|(number, version)| entry(number, version)),
        ];

        leaf.prop_recursive(3, 24, 5, |inner| {
            prop::collection::vec(inner, 0..5).prop_map(Value::Array)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn no_reply_makes_a_parser_panic(reply in anything(), after in 0..3_u64) {
            // The results do not matter, only that no parser panics.
            let _ = (append(&reply, 0), command(&reply, 0), register(&reply), saved(&reply), shards(&reply));
            let _ = number_or_zero(&reply);
            if let Some([end, entries]) = pair(reply) {
                let _ = (log(&end, &entries, 0, after), stream(&end, &entries, 0, after));
            }
        }
    }
}
