//! Parses the replies of the scripts. Returns `None` for a reply of another form.

use ::redis::Value;
use backends::__private::redis::text;

use crate::{
    Head, Phase, SagaId,
    backend::{Lease, Stored},
};

/// One page of a partition.
pub(super) struct Page {
    /// The last id that was examined; `None` if there are no more.
    pub(super) last: Option<SagaId>,
    pub(super) heads: Vec<Head>,
}

/// Parses a saga: an array of the fields of its head, and an array of its records.
pub(super) fn parse_stored(saga: &SagaId, reply: Value) -> Option<Stored> {
    let Value::Array(parts) = reply else { return None };
    let [fields, Value::Array(records)] = <[Value; 2]>::try_from(parts).ok()? else {
        return None;
    };

    let records: Vec<_> = records.into_iter().map(into_bytes).collect::<Option<_>>()?;
    Some(Stored {
        head: parse_head(saga.clone(), &fields)?,
        records,
    })
}

/// Parses the reply of `list.lua`: the last id that was examined, or an empty string at the end, and then a
/// pair of id and fields for each saga.
pub(super) fn parse_page(reply: Value) -> Option<Page> {
    let Value::Array(parts) = reply else { return None };
    let mut parts = parts.into_iter();
    let last = parts.next()?;

    let heads = parts.map(parse_listed_saga).collect::<Option<_>>()?;

    let last = text(&last)?;
    Some(Page {
        last: (!last.is_empty()).then(|| last.into()),
        heads,
    })
}

/// Parses a pair of an id and the fields of its head.
fn parse_listed_saga(pair: Value) -> Option<Head> {
    let Value::Array(pair) = pair else { return None };
    let [id, fields] = &pair[..] else { return None };
    parse_head(text(id)?.into(), fields)
}

fn into_bytes(value: Value) -> Option<Vec<u8>> {
    match value {
        Value::BulkString(bytes) => Some(bytes),
        _ => None,
    }
}

/// The fields are in the order in which all scripts return them.
fn parse_head(saga: SagaId, fields: &Value) -> Option<Head> {
    let Value::Array(fields) = fields else { return None };
    let [phase, epoch, length, owner, until, cancelled, changed] = &fields[..] else {
        return None;
    };

    let number = |value: &Value| text(value)?.parse::<u64>().ok();
    Some(Head {
        saga,
        phase: Phase::from_number(number(phase)?)?,
        epoch: number(epoch)?,
        length: number(length)?,
        lease: Lease {
            owner: text(owner)?.into(),
            until: number(until)?,
        },
        is_cancelled: number(cancelled)? != 0,
        changed: number(changed)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Value {
        Value::BulkString(text.into())
    }

    /// The fields of a head in the order of `parse_head`: a parked saga of epoch 2 with one record, owned by
    /// `me` until 2^53, and cancelled.
    fn fields(changed: &str) -> Value {
        let before = ["1", "2", "1", "me", "9007199254740992", "1"];
        Value::Array(before.into_iter().chain([changed]).map(bytes).collect())
    }

    #[test]
    fn a_head_is_parsed_and_other_replies_are_rejected() {
        let saga = SagaId::from("a");
        let stored =
            |fields, record| parse_stored(&saga, Value::Array(vec![fields, Value::Array(vec![record])]));
        let read = stored(fields("7"), bytes("first")).unwrap();
        assert_eq!(
            (read.head.phase, read.head.epoch, read.head.changed),
            (Phase::Parked, 2, 7)
        );
        assert_eq!((&*read.head.lease.owner, read.head.lease.until), ("me", 1 << 53));
        assert!(read.head.is_cancelled && read.records == [b"first"]);

        for (fields, record) in [
            // A negative time, a record that is no string, too few fields, and no fields.
            (fields("-1"), bytes("first")),
            (fields("7"), Value::Int(1)),
            (Value::Array(vec![bytes("1"), bytes("2")]), bytes("first")),
            (Value::Nil, bytes("first")),
        ] {
            assert!(stored(fields, record).is_none());
        }

        for reply in [
            Value::Nil,
            Value::Array(vec![]),
            Value::Array(vec![bytes(""), Value::Array(vec![])]),
        ] {
            assert!(parse_page(reply).is_none());
        }
    }
}
