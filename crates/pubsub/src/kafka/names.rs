//! Maps topics of the bus to Kafka topics.
//!
//! All topics with the same first token share one Kafka topic: with the prefix `shop.`, the topic
//! `orders.eu.created` is stored in `shop.orders`. The *stem* of a Kafka topic is the reverse: the tokens
//! with which all its topics begin, here `orders`.

use std::{collections::BTreeSet, fmt::Write as _};

use backends::{__private::quote, Error, ErrorKind, Result};

use super::BACKEND;
use crate::{Pattern, Topic};

/// Kafka's limit for the length of a topic name, in bytes.
const MAX_NAME_LEN: usize = 249;
/// Marks first tokens that are written in hexadecimal digits because Kafka would refuse them. Tokens contain
/// no dots, so the marker is unambiguous.
const HEX_MARKER: &str = "..";

/// The prefix of Kafka's internal topics.
const INTERNAL_PREFIX: &str = "__";

/// Maps the first token of a topic to the name of a Kafka topic, after a prefix. A Kafka topic of another
/// producer may have dots in its name; it holds the topics that begin with all these tokens.
#[derive(Debug)]
pub(super) struct Names {
    pub(super) prefix: Box<str>,
}

/// The Kafka topics that may hold messages for a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TopicSelection {
    /// Topics with a known name, whether or not they exist.
    pub(super) names: BTreeSet<String>,
    /// Which further topics have to be found by listing.
    pub(super) listing: Listing,
    /// The patterns that may match topics whose names are not in `names`.
    pub(super) patterns: Vec<Pattern>,
}

/// Which topics to find by listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Listing {
    /// The known names are all there is to read.
    #[default]
    None,
    /// Topics of other producers with dots in their names.
    Dotted,
    /// All topics, because a pattern begins with a wildcard.
    Any,
}

impl TopicSelection {
    /// Adds the topics for another subscription.
    pub(super) fn add(&mut self, other: Self) {
        self.names.extend(other.names);
        self.listing = self.listing.max(other.listing);
        self.patterns.extend(other.patterns);
    }

    /// Returns whether a pattern may match topics that begin with `stem`.
    pub(super) fn may_match_stem(&self, stem: &Topic) -> bool {
        self.patterns.iter().any(|pattern| may_match(pattern, stem))
    }
}

impl Names {
    /// Creates the mapping for a prefix. Fails for a prefix that Kafka reserves for its internal topics.
    pub(super) fn new(prefix: String) -> Result<Self> {
        if prefix.starts_with(INTERNAL_PREFIX) {
            let text = format!(
                "the prefix {} is reserved for the names of Kafka's internal topics: choose another prefix",
                quote(&prefix)
            );
            return Err(Error::new(ErrorKind::Invalid, BACKEND, "connect", text));
        }

        Ok(Self {
            prefix: prefix.into(),
        })
    }

    /// Returns the Kafka topic for messages with this first token.
    pub(super) fn kafka_topic(&self, token: &str) -> Result<String> {
        let mut name = format!("{}{token}", self.prefix);

        let is_token_legal = token.bytes().all(is_legal_in_token);
        if !is_token_legal || name.starts_with(INTERNAL_PREFIX) {
            name = format!("{}{HEX_MARKER}", self.prefix);
            // Writing to a string does not fail.
            for byte in token.bytes() {
                let _ = write!(name, "{byte:02x}");
            }
        }

        if name.len() > MAX_NAME_LEN {
            let text = format!(
                "the topic's first token is too long for a Kafka topic name: the name would have {} bytes, but the maximum is {MAX_NAME_LEN}",
                name.len()
            );
            return Err(Error::new(ErrorKind::Invalid, BACKEND, "publish", text));
        }

        Ok(name)
    }

    /// Returns the Kafka topics that may hold messages for a pattern.
    pub(super) fn select_topics(&self, pattern: &Pattern) -> Result<TopicSelection> {
        if begins_with_wildcard(pattern) {
            let patterns = vec![pattern.clone()];
            return Ok(TopicSelection {
                names: BTreeSet::new(),
                listing: Listing::Any,
                patterns,
            });
        }

        // Other producers may use dots: `orders.eu.*` also reads a Kafka topic named `orders.eu`.
        let mut names = BTreeSet::from([self.kafka_topic(pattern.first_token())?]);
        let mut name = format!("{}{}", self.prefix, pattern.first_token());
        for token in pattern.tokens().skip(1) {
            // From a wildcard on, the names cannot be spelled out, and have to be found by listing.
            if matches!(token, "*" | ">") {
                return Ok(TopicSelection {
                    names,
                    listing: Listing::Dotted,
                    patterns: vec![pattern.clone()],
                });
            }

            let _ = write!(name, ".{token}");
            // A name is left out if Kafka would refuse it, or if the bus does not read such a topic.
            if is_legal(&name) && self.stem(&name).is_some() {
                names.insert(name.clone());
            }
        }

        Ok(TopicSelection {
            names,
            listing: Listing::None,
            patterns: Vec::new(),
        })
    }

    /// Returns the tokens with which all topics in a Kafka topic begin, or `None` if the bus does not read
    /// that topic.
    pub(super) fn stem(&self, kafka_topic: &str) -> Option<Topic> {
        if kafka_topic.starts_with(INTERNAL_PREFIX) {
            return None;
        }

        let name = kafka_topic.strip_prefix(&*self.prefix)?;
        let Some(hex) = name.strip_prefix(HEX_MARKER) else {
            return Topic::parse(name).ok();
        };

        let stem = Topic::parse(&decode_hex(hex)?).ok()?;
        let is_one_token = stem.tokens().count() == 1;
        is_one_token.then_some(stem)
    }
}

/// Returns whether the names of a bus's Kafka topics can begin with this.
pub(crate) fn is_prefix(prefix: &str) -> bool {
    is_legal(prefix) && !prefix.starts_with(INTERNAL_PREFIX)
}

/// Returns whether a record that a bus has written to this Kafka topic comes from a bus with a longer prefix.
///
/// A bus writes only to Kafka topics with one token after its prefix. For the prefix `shop.`, the records in
/// `shop.staging.orders` (stem `staging.orders`) therefore come from another bus. For a bus without a prefix,
/// the stem equals the name and the result is `false`: it reads all records.
pub(super) fn is_of_another_bus(kafka_topic: &str, stem: &Topic) -> bool {
    stem.as_str().contains('.') && kafka_topic != stem.as_str()
}

/// Returns whether Kafka accepts the name for a topic.
pub(super) fn is_legal(name: &str) -> bool {
    name.len() <= MAX_NAME_LEN && name.bytes().all(|byte| byte == b'.' || is_legal_in_token(byte))
}

/// Returns whether two different names differ only in `.` and `_`. Kafka then refuses to create the second
/// topic.
pub(super) fn names_collide(name: &str, other: &str) -> bool {
    name != other && name.replace('.', "_") == other.replace('.', "_")
}

/// Returns whether the pattern may match a topic that begins with `stem`.
pub(super) fn may_match(pattern: &Pattern, stem: &Topic) -> bool {
    let mut pattern_tokens = pattern.tokens();
    for token in stem.tokens() {
        match pattern_tokens.next() {
            Some(">") => return true,
            Some("*") => {}
            Some(literal) if literal == token => {}
            _ => return false,
        }
    }

    true
}

/// Returns whether the pattern begins with a wildcard, and so may match topics of any Kafka topic.
fn begins_with_wildcard(pattern: &Pattern) -> bool {
    matches!(pattern.first_token(), "*" | ">")
}

fn is_legal_in_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-')
}

/// Decodes text that is written with two hexadecimal digits for each byte.
fn decode_hex(hex: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(hex.len() / 2);
    for digits in hex.as_bytes().chunks(2) {
        bytes.push(u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?);
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_first_token_has_a_kafka_topic_of_its_own() {
        let names = Names {
            prefix: "app.".into(),
        };

        let check = |token: &str, kafka: &str| {
            assert_eq!(names.kafka_topic(token).unwrap(), kafka);
            assert_eq!(names.stem(kafka).unwrap().as_str(), token);
        };

        check("user_events-2", "app.user_events-2");
        check("a:b", "app...613a62");
        check("é", "app...c3a9");
        // With the prefix, the name has 250 bytes: one too many.
        assert!(names.kafka_topic(&"x".repeat(246)).is_err());
        assert_eq!(names.stem("other"), None);
        // `2e` decodes to a dot, which is no token.
        assert_eq!(names.stem("app...2e"), None);
        assert_eq!(
            Names::new("__app.".into()).unwrap_err().kind(),
            ErrorKind::Invalid
        );

        // Prefix and token together would begin with `__`, like an internal topic. So the token is
        // hex-encoded.
        let names = Names::new("_".into()).unwrap();
        assert_eq!(
            names.stem(&names.kafka_topic("_x").unwrap()).unwrap().as_str(),
            "_x"
        );

        let names = Names { prefix: "".into() };
        assert_eq!(names.stem("__consumer_offsets"), None);
        assert_eq!(
            names.stem(&names.kafka_topic("__x").unwrap()).unwrap().as_str(),
            "__x"
        );
    }

    #[test]
    fn a_pattern_selects_topics_by_name_where_possible() {
        let names = Names {
            prefix: "app.".into(),
        };

        let check = |pattern: &str, expected: &[&str], listing| {
            let wanted = names.select_topics(&pattern.parse().unwrap()).unwrap();
            assert_eq!(
                (
                    wanted.names.iter().map(|name| &**name).collect::<Vec<_>>(),
                    wanted.listing
                ),
                (expected.to_vec(), listing),
                "{pattern}"
            );
        };

        check("orders", &["app.orders"], Listing::None);

        check(
            "orders.eu.new",
            &["app.orders", "app.orders.eu", "app.orders.eu.new"],
            Listing::None,
        );

        check("orders.eu.*", &["app.orders", "app.orders.eu"], Listing::Dotted);
        // Kafka would refuse the name `app.orders.é`.
        check("orders.é", &["app.orders"], Listing::None);
        check("orders.>", &["app.orders"], Listing::Dotted);
        check("*.eu", &[], Listing::Any);
        check(">", &[], Listing::Any);
    }

    #[test]
    fn names_collide_if_they_differ_only_in_dots_and_underscores() {
        assert!(names_collide("a.b_c", "a_b.c"));
        assert!(
            !names_collide("a.b", "a.b") && !names_collide("a.b", "a-b") && !names_collide("a.b", "a.bc")
        );
    }

    #[test]
    fn a_kafka_topic_is_read_when_it_may_have_matches() {
        let check = |pattern: &str, stem: &str, expected| {
            let pattern = pattern.parse().unwrap();
            let stem = stem.parse().unwrap();
            assert_eq!(may_match(&pattern, &stem), expected, "{pattern} {stem}");
        };

        check("orders", "orders", true);
        check("orders.eu.*", "orders", true);
        check("*.eu", "orders", true);
        check(">", "orders.eu", true);
        check("orders.>", "orders.eu", true);
        check("orders.*", "orders.eu", true);
        check("orders", "orders.eu", false);
        check("orders.us", "orders.eu", false);
        check("orders.eu", "users", false);
    }
}
