//! The keys under which a server has the values of a queue, and batches of changes to them.
//!
//! A key consists of a *kind*, such as `states`, and a text, such as the id of a notification. On Redis, for
//! example, each kind is a hash, and the text is a field of it.

use std::{fmt, sync::Arc};

use hashbrown::HashMap;

use crate::notification::Channel;
pub(super) use crate::stored_entry::VERSION;

const LAST_ID: &str = "last";

/// Identifies a value. The name of the kind and the text of the key are part of the stored format.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Key {
    /// A notification as it was accepted.
    Notification(u64),
    /// The progress of a notification, once something has happened. Without the notification itself, it is
    /// the last state of one that has ended.
    State(u64),
    /// A dead letter.
    Dead(u64, Channel),
    /// The idempotency key of a notification.
    Idempotency(Arc<str>),
    Recipient(u32),
    /// A value that every owner of the queue needs, by its name.
    Secret(Arc<str>),
    /// The last id that was assigned.
    LastId,
}

impl Key {
    /// The names of all kinds, by [`kind`](Self::kind).
    #[cfg(any(feature = "kafka", feature = "redis"))]
    pub(super) const KINDS: [&str; 7] = [
        "notices", "states", "dead", "keys", "people", "secrets", "counters",
    ];

    /// The index of its kind, which PostgreSQL stores.
    pub(super) const fn kind(&self) -> usize {
        match self {
            Self::Notification(_) => 0,
            Self::State(_) => 1,
            Self::Dead(..) => 2,
            Self::Idempotency(_) => 3,
            Self::Recipient(_) => 4,
            Self::Secret(_) => 5,
            Self::LastId => 6,
        }
    }

    /// The key with this [`kind`](Self::kind) and text; `None` if this release does not know it.
    pub(super) fn parse(kind: usize, text: &str) -> Option<Self> {
        Some(match kind {
            0 => Self::Notification(text.parse().ok()?),
            1 => Self::State(text.parse().ok()?),
            2 => {
                let (id, channel) = text.split_once('.')?;
                Self::Dead(id.parse().ok()?, channel.parse().ok()?)
            }
            3 => Self::Idempotency(text.into()),
            4 => Self::Recipient(text.parse().ok()?),
            5 => Self::Secret(text.into()),
            6 if text == LAST_ID => Self::LastId,
            _ => return None,
        })
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Notification(id) | Self::State(id) => write!(f, "{id}"),
            Self::Dead(id, channel) => write!(f, "{id}.{channel}"),
            Self::Idempotency(text) | Self::Secret(text) => f.write_str(text),
            Self::Recipient(number) => write!(f, "{number}"),
            Self::LastId => f.write_str(LAST_ID),
        }
    }
}

/// The newest value of each key, or its removal. All of it is written, or nothing. Writing it again changes
/// nothing.
#[derive(Default)]
pub(super) struct WriteBatch {
    /// `None` removes the key.
    values: HashMap<Key, Option<Box<[u8]>>>,
    /// The size of all values that were set, including those that were replaced since.
    bytes: usize,
}

impl WriteBatch {
    /// Whether further changes belong in a new batch. A larger one would keep other clients of the server
    /// waiting.
    pub(super) fn is_full(&self) -> bool {
        const MAX_KEYS: usize = 4_096;
        const MAX_BYTES: usize = 1 << 20;

        self.values.len() >= MAX_KEYS || self.bytes >= MAX_BYTES
    }

    /// Sets `key` to `value`, with the version of the format as a first byte.
    pub(super) fn set(&mut self, key: Key, value: impl AsRef<[u8]>) {
        let value = [&[VERSION], value.as_ref()].concat();
        self.bytes += value.len();
        self.values.insert(key, Some(value.into()));
    }

    pub(super) fn remove(&mut self, key: Key) {
        self.values.insert(key, None);
    }

    /// Adds the changes of `later`, which happened after these.
    pub(super) fn merge(&mut self, later: Self) {
        self.bytes += later.bytes;
        self.values.extend(later.values);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, Option<&[u8]>)> {
        self.values.iter().map(|(key, value)| (key, value.as_deref()))
    }
}

// Omits the values, since they have the texts of messages.
backends::impl_debug!(WriteBatch {
    values: values.len(),
    bytes
});
