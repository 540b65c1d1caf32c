//! Parses the replies of a server.

use ::redis::Value;
use bytes::Bytes;

use crate::{Position, Record};

/// Parses `1700000000000-0`.
pub(super) fn position(reply: &Value) -> Option<Position> {
    let Value::BulkString(text) = reply else {
        return None;
    };

    let dash = text.iter().position(|byte| *byte == b'-')?;
    let number = |text: &[u8]| {
        text.iter().try_fold(0_u64, |sum, byte| {
            let digit = byte.wrapping_sub(b'0');
            (digit < 10).then(|| sum.checked_mul(10)?.checked_add(u64::from(digit)))?
        })
    };

    Some(Position(number(&text[..dash])?, number(&text[dash + 1..])?))
}

/// The entries of one stream, from a reply to `XREADGROUP`.
pub(super) fn read(reply: Value) -> Option<Vec<(Position, Record)>> {
    match reply {
        Value::Nil => Some(Vec::new()),
        Value::Array(mut streams) => match streams.pop()? {
            Value::Array(mut stream) => range(stream.pop()?),
            _ => None,
        },
        _ => None,
    }
}

/// The entries, from a reply to `XRANGE`.
pub(super) fn range(reply: Value) -> Option<Vec<(Position, Record)>> {
    let Value::Array(entries) = reply else { return None };
    entries.into_iter().map(entry).collect()
}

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

    let record = Record::keyed(key, payload);
    let record = headers
        .into_iter()
        .fold(record, |record, (name, value)| record.with_header(&name, value));
    Some((position(&id)?, record))
}

/// Pending entries: their positions, their consumers, and how often they were delivered.
pub(super) fn pending(reply: &Value) -> Option<Vec<(Position, Vec<u8>, u32)>> {
    let Value::Array(entries) = reply else { return None };
    let read = |entry: &Value| {
        let Value::Array(parts) = entry else { return None };
        let [id, Value::BulkString(consumer), _, Value::Int(count)] = &parts[..] else {
            return None;
        };

        Some((
            position(id)?,
            consumer.clone(),
            u32::try_from(*count).unwrap_or(u32::MAX),
        ))
    };

    entries.iter().map(read).collect()
}

/// Whether consumers other than `own` have pending entries, from the summary of `XPENDING`.
pub(super) fn has_others(reply: &Value, own: &[u8]) -> bool {
    let Value::Array(parts) = reply else { return false };
    let Some(Value::Array(consumers)) = parts.get(3) else {
        return false;
    };

    consumers.iter().any(|consumer| match consumer {
        Value::Array(parts) => !matches!(parts.first(), Some(Value::BulkString(name)) if name == own),
        _ => false,
    })
}

/// The last pending entry, from the same summary.
pub(super) fn last_pending(reply: &Value) -> Option<Position> {
    let Value::Array(parts) = reply else { return None };
    position(parts.get(2)?)
}

/// How many entries the group has not acknowledged or not received, from a reply to `XINFO GROUPS`. `None` if
/// there is no such group, or the server does not know.
pub(super) fn waiting(reply: &Value, group: &str) -> Option<i64> {
    let fields = groups(reply).find(|fields| name(fields).as_deref() == Some(group))?;
    match (field(fields, "pending")?, field(fields, "lag")?) {
        (Value::Int(pending), Value::Int(lag)) => Some(pending + lag),
        _ => None,
    }
}

/// The names of all groups, from the same reply.
pub(super) fn names(reply: &Value) -> Vec<String> {
    groups(reply).filter_map(name).collect()
}

fn groups(reply: &Value) -> impl Iterator<Item = &[Value]> {
    let groups = if let Value::Array(groups) = reply {
        &groups[..]
    } else {
        &[]
    };

    groups.iter().filter_map(|fields| {
        if let Value::Array(fields) = fields {
            Some(&fields[..])
        } else {
            None
        }
    })
}

fn name(fields: &[Value]) -> Option<String> {
    match field(fields, "name")? {
        Value::BulkString(name) => Some(String::from_utf8_lossy(name).into_owned()),
        _ => None,
    }
}

/// Servers return different sets of fields, so they are found by name.
fn field<'a>(fields: &'a [Value], wanted: &str) -> Option<&'a Value> {
    let is_it = |name: &Value| matches!(name, Value::BulkString(name) if name == wanted.as_bytes());
    fields
        .chunks_exact(2)
        .find(|pair| is_it(&pair[0]))
        .map(|pair| &pair[1])
}
