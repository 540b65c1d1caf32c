//! Maps a message to a Kafka record, in the binary mode of the `CloudEvents` Kafka protocol binding 1.0.
//!
//! | message | record |
//! |---|---|
//! | topic | `ce_type`; its first token names the Kafka topic |
//! | id | `ce_id` |
//! | origin (publisher and sequence number) | `ce_id` if the message has no id of its own, otherwise `ce_pubsuborigin` |
//! | key | key |
//! | headers | headers |
//! | payload | value |
//!
//! Records of other producers can be read too. If their `ce_type` is missing or does not begin with the name
//! of the Kafka topic, that name is their topic.

use rdkafka::message::{Header, OwnedHeaders};

use crate::{Message, Origin};

pub(super) const SPEC_VERSION: &str = "ce_specversion";
pub(super) const SOURCE: &str = "ce_source";
pub(super) const TYPE: &str = "ce_type";
pub(super) const ID: &str = "ce_id";
pub(super) const ORIGIN: &str = "ce_pubsuborigin";

/// The `ce_source` of messages that have none of their own.
pub(super) const DEFAULT_SOURCE: &str = "pubsub";

/// Enough bytes for the text of any origin.
const MAX_ORIGIN_LEN: usize = 40;

/// Returns the headers of the record for a message.
pub(super) fn headers(message: &Message) -> OwnedHeaders {
    let user_headers = message.headers();
    let mut buffer = [0; MAX_ORIGIN_LEN];
    let origin = write_origin(message.origin(), &mut buffer);

    // The capacity is only a hint: up to five headers of the bus, and a few of the user.
    let mut headers = OwnedHeaders::new_with_capacity(8)
        .insert(header(SPEC_VERSION, b"1.0"))
        .insert(header(TYPE, message.topic().as_str().as_bytes()));

    // A decoder takes the first header of each name for that of the bus. So where a user's header could be
    // mistaken for one, the bus writes its own before it. That is the case for a `ce_source` with the default
    // value, and below for any `ce_pubsuborigin`.
    let user_source = user_headers.get(SOURCE);
    if user_source.is_none_or(|source| source == DEFAULT_SOURCE.as_bytes()) {
        headers = headers.insert(header(SOURCE, DEFAULT_SOURCE.as_bytes()));
    }

    let explicit_id = message.explicit_id();
    let id = match explicit_id {
        Some(id) => &id[..],
        None => origin,
    };
    headers = headers.insert(header(ID, id));

    if explicit_id.is_some() || user_headers.get(ORIGIN).is_some() {
        headers = headers.insert(header(ORIGIN, origin));
    }

    for (name, value) in user_headers.iter() {
        // Publishing has refused names that are not UTF-8.
        headers = headers.insert(header(str::from_utf8(name).unwrap_or_default(), value));
    }
    headers
}

fn header<'a>(key: &'a str, value: &'a [u8]) -> Header<'a, &'a [u8]> {
    Header {
        key,
        value: Some(value),
    }
}

/// Writes the same text as the `Display` of [`Origin`]. This runs for every message, and `write!` would take
/// several times as many instructions.
fn write_origin(origin: Origin, buffer: &mut [u8; MAX_ORIGIN_LEN]) -> &[u8] {
    let decimal_len = origin.sequence.checked_ilog10().unwrap_or(0) as usize + 1;
    let text = &mut buffer[..17 + decimal_len];

    write_digits::<16>(origin.publisher, &mut text[..16]);
    text[16] = b'-';
    write_digits::<10>(origin.sequence, &mut text[17..]);
    text
}

/// Fills `digits` with `number`, padded with leading zeros.
fn write_digits<const BASE: u64>(mut number: u64, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(number % BASE) as usize];
        number /= BASE;
    }
}

/// Parses the text of an origin: the publisher in 16 hexadecimal digits, `-`, and the sequence number.
pub(super) fn parse_origin(text: &[u8]) -> Option<Origin> {
    let (hex_digits, remainder) = text.split_at_checked(16)?;
    let decimal_digits = remainder.strip_prefix(b"-")?;

    let mut publisher = 0;
    for &digit in hex_digits {
        publisher = publisher * 16 + u64::from(char::from(digit).to_digit(16)?);
    }

    let sequence = str::from_utf8(decimal_digits).ok()?.parse().ok()?;
    Some(Origin { publisher, sequence })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_written_as_it_is_displayed() {
        let numbers = [0, 1, 9, 10, 99, 100, 0x0123_4567_89ab_cdef, u64::MAX];
        for publisher in numbers {
            for sequence in numbers {
                let origin = Origin { publisher, sequence };
                let mut buffer = [0; MAX_ORIGIN_LEN];
                assert_eq!(write_origin(origin, &mut buffer), origin.to_string().as_bytes());
            }
        }
    }
}
