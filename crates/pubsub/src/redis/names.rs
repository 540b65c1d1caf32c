//! Maps topics and patterns to the server's channels.
//!
//! - On a single server, the channel is the prefix followed by the topic, and a pattern with wildcards
//!   becomes a glob. Above database 30, the number of the database follows the prefix, in braces.
//! - On a cluster, there is one sharded channel for each hash slot, and the first token of a topic chooses
//!   the slot.
//!
//! A message is sent as a [`frame`]. The upper five bits of its flags carry a *tag*. On a single server,
//! whose databases share the channels, it is the number of the database plus one. On a cluster, it is the
//! *epoch*, which counts the changes of the publisher's slot map.

use backends::{Channel, ChannelKind, Error, ErrorKind, Result, hash_slot};
use bytes::Bytes;

use crate::{Message, Pattern, Topic, backend::frame};

const SLOTS: usize = 16_384;

/// The position of the tag in the flags of a frame.
const TAG_SHIFT: u32 = 3;
/// Release 0.1.0 ignores the tag and writes this one, which every database accepts.
const NO_TAG: u8 = 0;
/// The highest database whose tag fits into five bits. Higher databases use the same tag, and other channels.
const MAX_DATABASE: u64 = 30;
/// The index of the flags in a frame.
const FLAGS_INDEX: usize = 1;

/// The ends of the channels on which a stream announces records, and a cache its invalidations.
const CHANNELS_OF_OTHER_PATTERNS: [&[u8]; 2] = [b":streams1", b":invalidated"];

/// Returns whether a stream or a cache publishes on this channel. If it has the name of a bus, the globs of that
/// bus match the channel.
pub(super) fn is_of_another_pattern(channel: &[u8]) -> bool {
    CHANNELS_OF_OTHER_PATTERNS
        .iter()
        .any(|end| channel.ends_with(end))
}

/// The names of the channels of one bus.
#[derive(Debug)]
pub(super) struct ChannelNames {
    prefix: Box<str>,
    /// What precedes the topic in a channel of a single server: the prefix, and the database if it has no tag.
    before_topic: Box<str>,
    /// On a cluster, the channel of each slot.
    by_slot: Option<Box<[Channel]>>,
    /// The number of the database plus one.
    database_tag: u8,
}

impl ChannelNames {
    pub(super) fn new(prefix: &str, backend: &'static str, is_cluster: bool) -> Result<Self> {
        if prefix.contains('{') {
            // A hash tag in the prefix would put all channels into one slot.
            return Err(Error::new(
                ErrorKind::Invalid,
                backend,
                "connect",
                "the prefix must not contain a brace",
            ));
        }

        Ok(Self {
            prefix: prefix.into(),
            before_topic: prefix.into(),
            by_slot: is_cluster.then(|| channels_for_all_slots(prefix)),
            database_tag: 1,
        })
    }

    /// Sets the database, which is 0 by default.
    pub(super) fn on_database(self, database: u64) -> Self {
        let before_topic = if database <= MAX_DATABASE {
            self.prefix.clone()
        } else {
            // No prefix contains a brace, so no other bus has the same channel for a topic.
            format!("{}{{{database}}}", self.prefix).into()
        };

        Self {
            before_topic,
            database_tag: database.min(MAX_DATABASE) as u8 + 1,
            ..self
        }
    }

    /// Appends the frame of a message, tagged with the database. A cluster has only one, so there the tag is
    /// the low bits of `epoch`, which changes with the route of messages.
    pub(super) fn encode(&self, message: &Message, epoch: u64, out: &mut Vec<u8>) {
        let start = out.len();
        frame::encode(message, out);

        let tag = if self.is_cluster() {
            epoch as u8
        } else {
            self.database_tag
        };

        // The shift drops all but the low five bits of the tag.
        out[start + FLAGS_INDEX] |= tag << TAG_SHIFT;
    }

    /// Returns the tag that [`encode`](Self::encode) gave a frame.
    pub(super) fn tag(frame: &[u8]) -> u8 {
        frame.get(FLAGS_INDEX).map_or(NO_TAG, |flags| flags >> TAG_SHIFT)
    }

    /// Returns whether a frame was published on this database, or has no tag.
    pub(super) fn is_same_database(&self, frame: &[u8]) -> bool {
        if self.is_cluster() {
            return true;
        }

        let tag = Self::tag(frame);
        tag == NO_TAG || tag == self.database_tag
    }

    /// Returns the channel on which messages of the topic are published.
    pub(super) fn channel_of(&self, topic: &Topic) -> Bytes {
        match &self.by_slot {
            None => [&*self.before_topic, topic.as_str()].concat().into(),
            Some(by_slot) => by_slot[slot(topic.first_token())].name.clone(),
        }
    }

    /// Returns whether messages of the topic are published on this channel. On a cluster, where topics share
    /// channels, this is not checked.
    pub(super) fn is_channel_of(&self, channel: &[u8], topic: &Topic) -> bool {
        self.is_cluster()
            || channel.strip_prefix(self.before_topic.as_bytes()) == Some(topic.as_str().as_bytes())
    }

    /// Returns the channels that cover the pattern, with as few other messages as possible.
    pub(super) fn channels_of(&self, pattern: &Pattern) -> Vec<Channel> {
        match &self.by_slot {
            Some(by_slot) if is_wildcard(pattern.first_token()) => by_slot.to_vec(),
            Some(by_slot) => vec![by_slot[slot(pattern.first_token())].clone()],
            None if pattern.is_literal() => {
                vec![Channel::named([&*self.before_topic, pattern.as_str()].concat())]
            }
            None => vec![Channel::pattern(self.glob_of(pattern))],
        }
    }

    /// Returns a glob that matches at least the channels of the pattern's topics.
    fn glob_of(&self, pattern: &Pattern) -> String {
        let mut glob = escape_glob(&self.before_topic);
        for (index, token) in pattern.tokens().enumerate() {
            if index > 0 {
                glob.push('.');
            }

            // No glob matches exactly one token; `*` also matches dots.
            if is_wildcard(token) {
                glob.push('*');
            } else {
                glob.push_str(&escape_glob(token));
            }
        }

        glob
    }

    /// Returns the glob for all channels of the bus. An ACL user with access to only these channels can
    /// subscribe to no other glob, because the server compares globs with the ACL literally. Returns `None`
    /// if `channels` are not globs, or are this one.
    pub(super) fn catch_all(&self, channels: &[Channel]) -> Option<Channel> {
        let catch_all = Channel::pattern(escape_glob(&self.prefix) + "*");
        let [channel] = channels else { return None };

        let is_narrower_glob = channel.kind == ChannelKind::Pattern && *channel != catch_all;
        is_narrower_glob.then_some(catch_all)
    }

    /// Returns whether messages of the pattern arrive on one of these slots of a cluster, which are sorted.
    pub(super) fn uses_any_slot(pattern: &Pattern, slots: &[u64]) -> bool {
        let first = pattern.first_token();
        is_wildcard(first) || slots.binary_search(&(slot(first) as u64)).is_ok()
    }

    /// Returns the slot of a channel on a cluster.
    pub(super) fn slot_of(&self, channel: &Channel) -> Option<u64> {
        self.is_cluster().then(|| hash_slot(&channel.name).into())
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.by_slot.is_some()
    }
}

fn is_wildcard(token: &str) -> bool {
    matches!(token, "*" | ">")
}

/// Returns the slot of a first token, and so of all topics that begin with it.
fn slot(first_token: &str) -> usize {
    hash_slot(first_token.as_bytes()).into()
}

/// Creates a channel name for each slot: the prefix and a number in braces, of which only the hash matters.
/// Each slot gets the smallest number that maps to it.
fn channels_for_all_slots(prefix: &str) -> Box<[Channel]> {
    let mut channels = vec![None; SLOTS];
    let mut unnamed = SLOTS;
    for number in 0_u32.. {
        if unnamed == 0 {
            break;
        }

        // Such as `pubsub:{7}`.
        let name = format!("{prefix}{{{number}}}");
        let entry = &mut channels[slot(&name)];
        if entry.is_none() {
            *entry = Some(Channel::sharded(name));
            unnamed -= 1;
        }
    }

    channels.into_iter().flatten().collect()
}

/// Escapes the characters that have a meaning in a glob.
fn escape_glob(text: &str) -> String {
    let mut glob = String::with_capacity(text.len());
    for char in text.chars() {
        if matches!(char, '*' | '?' | '[' | ']' | '\\') {
            glob.push('\\');
        }
        glob.push(char);
    }

    glob
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channels_of(pattern: &str) -> String {
        let names = ChannelNames::new("p[1]:", "redis", false).unwrap();
        let channels = names.channels_of(&pattern.parse().unwrap());
        assert_eq!(channels.len(), 1);

        format!(
            "{:?} {}",
            channels[0].kind,
            str::from_utf8(&channels[0].name).unwrap()
        )
    }

    #[test]
    fn a_literal_is_a_channel_and_a_pattern_a_glob() {
        assert_eq!(channels_of("a.b"), "Named p[1]:a.b");
        assert_eq!(channels_of("a?.b*"), "Named p[1]:a?.b*");
        assert_eq!(channels_of("a?.*.b*.>"), r"Pattern p\[1\]:a\?.*.b\*.*");
        assert_eq!(channels_of(">"), r"Pattern p\[1\]:*");
    }

    #[test]
    fn a_cluster_has_a_channel_for_each_slot() {
        let names = ChannelNames::new("p:", "redis", true).unwrap();
        let all = names.channels_of(&">".parse().unwrap());
        assert!(all.iter().map(|channel| hash_slot(&channel.name)).eq(0..16_384));

        let orders = names.channels_of(&"orders.*".parse().unwrap());
        assert_eq!(orders, names.channels_of(&"orders.eu.>".parse().unwrap()));
        assert_eq!(orders[0].name, names.channel_of(&"orders.eu".parse().unwrap()));
        assert_eq!(hash_slot(&orders[0].name), hash_slot(b"orders"));

        let slots = [1, u64::from(hash_slot(b"orders"))];
        let uses_any_slot = |pattern: &str| ChannelNames::uses_any_slot(&pattern.parse().unwrap(), &slots);
        assert!(
            uses_any_slot("orders.x")
                && uses_any_slot("*.x")
                && uses_any_slot(">")
                && !uses_any_slot("x.orders")
        );
    }

    #[test]
    fn databases_are_separate_and_earlier_releases_are_heard() {
        let on = |database| {
            ChannelNames::new("p:", "redis", false)
                .unwrap()
                .on_database(database)
        };
        let message = Message::new(&"orders".parse().unwrap(), "7").with_key("ann");
        // A frame without a tag, as release 0.1.0 writes it.
        let mut earlier = Vec::new();
        frame::encode(&message, &mut earlier);

        for database in 0..=MAX_DATABASE {
            let mut sent = Vec::new();
            // The epoch, 9, is ignored on a single server.
            on(database).encode(&message, 9, &mut sent);

            for other in 0..=MAX_DATABASE {
                assert_eq!(on(other).is_same_database(&sent), other == database);
            }

            assert!(on(database).is_same_database(&earlier));
            assert_eq!(frame::decode(sent.into()).unwrap().payload(), message.payload());
        }
    }

    /// Other releases and other languages use these channels.
    #[test]
    fn only_databases_above_30_are_named_in_channels() {
        for (database, channel) in [(0, "p:orders"), (30, "p:orders"), (31, "p:{31}orders")] {
            let names = ChannelNames::new("p:", "redis", false)
                .unwrap()
                .on_database(database);
            assert_eq!(names.channel_of(&"orders".parse().unwrap()), channel);
        }
    }

    #[test]
    fn on_a_cluster_frames_of_every_epoch_are_heard() {
        let names = ChannelNames::new("p:", "redis-cluster", true).unwrap();
        let message = Message::new(&"orders".parse().unwrap(), "7").with_key("ann");

        for epoch in 0..70 {
            let mut sent = Vec::new();
            names.encode(&message, epoch, &mut sent);
            assert_eq!(u64::from(ChannelNames::tag(&sent)), epoch % 32);
            assert!(names.is_same_database(&sent));
            assert_eq!(frame::decode(sent.into()).unwrap().key(), message.key());
        }
    }

    #[test]
    fn a_prefix_with_a_hash_tag_is_refused() {
        assert_eq!(
            ChannelNames::new("{p}", "redis-cluster", true)
                .unwrap_err()
                .kind(),
            ErrorKind::Invalid
        );
    }
}
