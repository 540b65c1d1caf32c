//! Maps a message to a Kafka record, in the binary mode of the `CloudEvents` Kafka protocol binding 1.0.
//!
//! | message | record |
//! |---|---|
//! | topic | `ce_type`; its first token names the Kafka topic |
//! | id | `ce_id` |
//! | origin | `ce_id` if the message has no id of its own, otherwise `ce_pubsuborigin` |
//! | key | key |
//! | headers | headers |
//! | payload | value |
//!
//! Records of other producers can be read too. If their `ce_type` is missing or does not begin with the name
//! of the Kafka topic, that name is their topic.

use std::io::Write as _;

use rdkafka::message::{Header, OwnedHeaders};

use crate::{Message, Origin};

pub(super) const SPEC_VERSION: &str = "ce_specversion";
pub(super) const SOURCE: &str = "ce_source";
pub(super) const TYPE: &str = "ce_type";
pub(super) const ID: &str = "ce_id";
pub(super) const ORIGIN: &str = "ce_pubsuborigin";

/// The `ce_source` of messages that have none of their own.
pub(super) const OWN_SOURCE: &str = "pubsub";

/// Returns the headers of the record for a message.
pub(super) fn headers(message: &Message) -> OwnedHeaders {
    let own = message.headers();
    let text = |key, value| Header {
        key,
        value: Some(value),
    };

    let mut origin = [0; 40];
    let origin = write_origin(message.origin(), &mut origin);
    let mut headers = OwnedHeaders::new_with_capacity(8)
        .insert(text(SPEC_VERSION, "1.0"))
        .insert(text(TYPE, message.topic().as_str()));

    // A user's header that looks like one of the bus would be read as that.
    if own
        .get(SOURCE)
        .is_none_or(|source| source == OWN_SOURCE.as_bytes())
    {
        headers = headers.insert(text(SOURCE, OWN_SOURCE));
    }

    headers = match message.own_id() {
        None if own.get(ORIGIN).is_none() => headers.insert(Header {
            key: ID,
            value: Some(origin),
        }),
        id => headers
            .insert(Header {
                key: ID,
                value: Some(id.map_or(origin, |id| &id[..])),
            })
            .insert(Header {
                key: ORIGIN,
                value: Some(origin),
            }),
    };

    own.iter().fold(headers, |headers, (name, value)| {
        let key = str::from_utf8(name).unwrap_or_default();
        headers.insert(Header {
            key,
            value: Some(value),
        })
    })
}

/// Writes the same text as the `Display` of [`Origin`].
fn write_origin(origin: Origin, buffer: &mut [u8; 40]) -> &[u8] {
    let mut rest = &mut buffer[..];
    let _ = write!(rest, "{origin}");
    let left = rest.len();
    &buffer[..40 - left]
}

pub(super) fn parse_origin(text: &[u8]) -> Option<Origin> {
    let (publisher, sequence) = text.split_at_checked(16)?;
    let publisher = publisher.iter().try_fold(0, |number: u64, &digit| {
        Some(number << 4 | u64::from((digit as char).to_digit(16)?))
    })?;

    let (b'-', sequence) = sequence.split_first()? else {
        return None;
    };

    let sequence = str::from_utf8(sequence).ok()?.parse().ok()?;
    Some(Origin { publisher, sequence })
}
