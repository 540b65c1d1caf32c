//! Parses the replies of Redis to the commands for streams. A function returns `None` for a reply of another
//! shape.
//!
//! An entry has the fields `k` (key), `p` (payload) and `h.NAME` (headers). Its Redis id is its [`Position`].

use ::redis::Value;
use bytes::Bytes;

use crate::{Position, Record};

/// Indexes in the summary of `XPENDING`, which has the count, the first id, the last id and the consumers.
const SUMMARY_COUNT: usize = 0;
const SUMMARY_FIRST_ID: usize = 1;
const SUMMARY_LAST_ID: usize = 2;
const SUMMARY_CONSUMERS: usize = 3;

/// Parses the id of an entry, such as `1700000000000-0`.
pub(super) fn position(reply: &Value) -> Option<Position> {
    let Value::BulkString(text) = reply else {
        return None;
    };

    let dash = text.iter().position(|byte| *byte == b'-')?;
    Some(Position(decimal(&text[..dash])?, decimal(&text[dash + 1..])?))
}

/// Parses digits, without the check for UTF-8 that `str::parse` would need.
fn decimal(digits: &[u8]) -> Option<u64> {
    let mut number = 0_u64;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit >= 10 {
            return None;
        }
        number = number.checked_mul(10)?.checked_add(u64::from(digit))?;
    }

    Some(number)
}

/// The entries of one stream, from a reply to `XREADGROUP`.
pub(super) fn read(reply: Value) -> Option<Vec<(Position, Record)>> {
    // The reply is `[[key, entries]]`, or nil without new entries.
    let mut streams = match reply {
        Value::Nil => return Some(Vec::new()),
        Value::Array(streams) => streams,
        _ => return None,
    };

    let Value::Array(mut key_and_entries) = streams.pop()? else {
        return None;
    };
    range(key_and_entries.pop()?)
}

/// The entries, from a reply to `XRANGE`.
pub(super) fn range(reply: Value) -> Option<Vec<(Position, Record)>> {
    let Value::Array(entries) = reply else { return None };
    entries.into_iter().map(entry).collect()
}

/// Parses `[id, [field, value, ..]]`.
fn entry(entry: Value) -> Option<(Position, Record)> {
    let Value::Array(parts) = entry else { return None };
    let [id, Value::Array(fields)]: [Value; 2] = parts.try_into().ok()? else {
        return None;
    };

    let mut key = Bytes::new();
    let mut payload = Bytes::new();
    let mut headers = Vec::new();

    let mut fields = fields.into_iter();
    while let (Some(Value::BulkString(name)), Some(Value::BulkString(value))) = (fields.next(), fields.next())
    {
        match &name[..] {
            b"p" => payload = value.into(),
            b"k" => key = value.into(),
            // Fields that other programs wrote become headers of the same name.
            name => {
                let name = String::from_utf8_lossy(name.strip_prefix(b"h.").unwrap_or(name)).into_owned();
                headers.push((name, Bytes::from(value)));
            }
        }
    }

    let mut record = Record::keyed(key, payload);
    for (name, value) in headers {
        record = record.with_header(&name, value);
    }
    Some((position(&id)?, record))
}

/// An entry that was delivered and is not acknowledged.
pub(super) struct PendingEntry {
    pub(super) position: Position,
    pub(super) consumer: Vec<u8>,
    /// The time since its last delivery.
    pub(super) idle_millis: u64,
    pub(super) deliveries: u32,
}

/// The entries, from a reply to `XPENDING` with a range.
pub(super) fn pending(reply: &Value) -> Option<Vec<PendingEntry>> {
    let Value::Array(entries) = reply else { return None };
    entries.iter().map(pending_entry).collect()
}

fn pending_entry(entry: &Value) -> Option<PendingEntry> {
    let Value::Array(parts) = entry else { return None };
    let [
        id,
        Value::BulkString(consumer),
        Value::Int(idle_millis),
        Value::Int(deliveries),
    ] = &parts[..]
    else {
        return None;
    };

    Some(PendingEntry {
        position: position(id)?,
        consumer: consumer.clone(),
        idle_millis: u64::try_from(*idle_millis).unwrap_or(0),
        deliveries: u32::try_from(*deliveries).unwrap_or(u32::MAX),
    })
}

/// Whether consumers other than `own_name` have pending entries, from the summary of `XPENDING`.
pub(super) fn has_other_consumers(reply: &Value, own_name: &[u8]) -> bool {
    pending_by_consumer(reply).any(|(name, _)| name != own_name)
}

/// The name of each consumer that has pending entries, and their number, from the same summary.
pub(super) fn pending_by_consumer(reply: &Value) -> impl Iterator<Item = (&[u8], u64)> {
    let consumers = as_array(reply).and_then(|parts| as_array(parts.get(SUMMARY_CONSUMERS)?));
    consumers
        .into_iter()
        .flatten()
        .filter_map(|consumer| match as_array(consumer)? {
            [Value::BulkString(name), Value::BulkString(count)] => Some((&name[..], decimal(count)?)),
            [Value::BulkString(name), Value::Int(count)] => Some((&name[..], count.unsigned_abs())),
            _ => None,
        })
}

/// The number of pending entries, from the same summary.
pub(super) fn pending_count(reply: &Value) -> Option<usize> {
    integer(as_array(reply)?.get(SUMMARY_COUNT)?)?.try_into().ok()
}

/// The first pending entry, from the same summary.
pub(super) fn first_pending(reply: &Value) -> Option<Position> {
    position(as_array(reply)?.get(SUMMARY_FIRST_ID)?)
}

/// The last pending entry, from the same summary.
pub(super) fn last_pending(reply: &Value) -> Option<Position> {
    let Value::Array(parts) = reply else { return None };
    position(parts.get(SUMMARY_LAST_ID)?)
}

/// How many entries the group has not acknowledged or not received, from a reply to `XINFO GROUPS`. `None` if
/// there is no such group, or the server does not know.
pub(super) fn waiting(reply: &Value, group: &str) -> Option<i64> {
    let fields = groups(reply).find(|fields| name(fields).as_deref() == Some(group))?;
    // `pending` counts the delivered entries without an acknowledgement, and `lag` those not delivered yet.
    match (field(fields, "pending")?, field(fields, "lag")?) {
        (Value::Int(pending), Value::Int(lag)) => Some(pending + lag),
        _ => None,
    }
}

/// The last entry that the group has read, from the same reply.
pub(super) fn last_read(reply: &Value, group: &str) -> Option<Position> {
    let fields = groups(reply).find(|fields| name(fields).as_deref() == Some(group))?;
    position(field(fields, "last-delivered-id")?)
}

/// The last entry that was appended, from a reply to `XINFO STREAM`.
pub(super) fn last_generated(reply: &Value) -> Option<Position> {
    position(field(as_array(reply)?, "last-generated-id")?)
}

/// What the server tells about a group in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupInfo {
    pub(super) name: Vec<u8>,
    pub(super) last_read: Position,
    pub(super) pending: i64,
    /// The number of entries after `last_read`, if the server knows it.
    pub(super) lag: Option<i64>,
}

/// All groups, from a reply to `XINFO GROUPS`.
pub(super) fn group_infos(reply: &Value) -> Option<Vec<GroupInfo>> {
    as_array(reply)?.iter().map(group_info).collect()
}

fn group_info(group: &Value) -> Option<GroupInfo> {
    let fields = as_array(group)?;
    let Value::BulkString(name) = field(fields, "name")? else {
        return None;
    };

    Some(GroupInfo {
        name: name.clone(),
        last_read: position(field(fields, "last-delivered-id")?)?,
        pending: integer(field(fields, "pending")?)?,
        lag: field(fields, "lag").and_then(integer),
    })
}

fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Int(number) => Some(*number),
        _ => None,
    }
}

/// The names of all groups, from the same reply.
pub(super) fn group_names(reply: &Value) -> Vec<String> {
    groups(reply).filter_map(name).collect()
}

/// The fields of each group in a reply to `XINFO GROUPS`, as names and values in turn.
fn groups(reply: &Value) -> impl Iterator<Item = &[Value]> {
    as_array(reply).unwrap_or_default().iter().filter_map(as_array)
}

fn as_array(value: &Value) -> Option<&[Value]> {
    match value {
        Value::Array(items) => Some(items),
        _ => None,
    }
}

fn name(fields: &[Value]) -> Option<String> {
    match field(fields, "name")? {
        Value::BulkString(name) => Some(String::from_utf8_lossy(name).into_owned()),
        _ => None,
    }
}

/// The value of the field named `wanted`. Its index is not fixed, because servers return different sets of
/// fields.
fn field<'a>(fields: &'a [Value], wanted: &str) -> Option<&'a Value> {
    let is_wanted = |name: &Value| matches!(name, Value::BulkString(name) if name == wanted.as_bytes());
    let (pairs, _) = fields.as_chunks();
    pairs
        .iter()
        .find_map(|[name, value]| is_wanted(name).then_some(value))
}
