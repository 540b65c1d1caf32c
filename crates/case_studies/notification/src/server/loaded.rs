//! Collects the values of a queue as they are read from a server, and puts the queue together from them.

use std::{collections::BTreeMap, mem, sync::Arc};

use clock::Time;
use hashbrown::HashMap;

use super::{
    batch::{Key, VERSION},
    record::{self, StoredNotification},
};
use crate::{
    delivery_queue::Progress,
    idempotency::Claim,
    journal::{StoredDeadLetter, StoredQueue},
    notification::Channel,
};

/// The named value that a server has stored as `bytes`.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(super) fn decode_named_value(backend: &'static str, bytes: &[u8]) -> backends::Result<Box<[u8]>> {
    bytes.strip_prefix(&[VERSION]).map(Box::from).ok_or_else(|| {
        let text = "the queue has a value that this version cannot read";
        backends::Error::new(backends::ErrorKind::Corrupt, backend, "peek", text)
    })
}

/// Values that are added in any order; of one key, the last counts.
#[derive(Debug, Default)]
pub(super) struct LoadedValues {
    notifications: HashMap<u64, StoredNotification>,
    progress: HashMap<u64, Progress>,
    /// When each was given up, and why.
    dead_letters: HashMap<(u64, Channel), (Time, Box<str>)>,
    pub(super) idempotency_keys: HashMap<Arc<str>, Claim>,
    /// Still encoded, by number.
    pub(super) recipients: BTreeMap<u32, Box<[u8]>>,
    last_id: u64,
    pub(super) secrets: HashMap<Arc<str>, Box<[u8]>>,
}

impl LoadedValues {
    /// Adds or removes the value whose key has this [kind](Key::kind) and text; `None` if it is damaged, or
    /// from a later release.
    pub(super) fn add(&mut self, kind: usize, text: &[u8], value: Option<&[u8]>) -> Option<()> {
        let key = Key::parse(kind, str::from_utf8(text).ok()?)?;
        match value {
            Some(value) => self.insert(key, value.strip_prefix(&[VERSION])?),
            None => self.remove(key),
        }
    }

    fn insert(&mut self, key: Key, value: &[u8]) -> Option<()> {
        match key {
            Key::Notification(id) => {
                self.notifications
                    .insert(id, record::decode_notification(id, value)?);
            }
            Key::State(id) => {
                self.progress.insert(id, record::decode_progress(value)?);
            }
            Key::Dead(id, channel) => {
                self.dead_letters
                    .insert((id, channel), record::decode_dead_letter(value)?);
            }
            Key::Idempotency(key) => {
                self.idempotency_keys
                    .insert(key, record::decode_key_claim(value)?);
            }
            Key::Recipient(number) => {
                self.recipients.insert(number, value.into());
            }
            Key::Secret(name) => {
                self.secrets.insert(name, value.into());
            }
            Key::LastId => self.last_id = u64::from_le_bytes(value.try_into().ok()?),
        }
        Some(())
    }

    fn remove(&mut self, key: Key) -> Option<()> {
        match key {
            Key::Notification(id) => drop(self.notifications.remove(&id)),
            Key::State(id) => drop(self.progress.remove(&id)),
            Key::Dead(id, channel) => drop(self.dead_letters.remove(&(id, channel))),
            Key::Idempotency(key) => drop(self.idempotency_keys.remove(&key)),
            Key::Recipient(number) => drop(self.recipients.remove(&number)),
            Key::Secret(name) => drop(self.secrets.remove(&name)),
            // No release removes the last id, so such a removal counts as damage.
            Key::LastId => return None,
        }
        Some(())
    }

    /// Takes out the notifications that were in progress, the dead letters, and the notifications that have
    /// ended.
    pub(super) fn take_queue(&mut self) -> StoredQueue {
        let mut queue = StoredQueue {
            last_id: self.last_id,
            ..StoredQueue::default()
        };

        for (id, StoredNotification { mut entry, plan }) in mem::take(&mut self.notifications) {
            // The progress is older than the notification if that was replaced.
            if let Some(progress) = self.progress.remove(&id)
                && progress.version > entry.version
            {
                entry.set_progress(&progress);
            }
            if let Some(plan) = plan {
                plan.restore(&mut entry);
            }
            queue.entries.push(entry);
        }
        queue
            .entries
            .sort_unstable_by_key(|entry| (entry.starts_at, entry.id));

        // The progress that is left belongs to notifications that have ended.
        for (id, progress) in mem::take(&mut self.progress) {
            queue.ended.push((id, progress.deliveries));
        }
        queue.ended.sort_unstable_by_key(|(id, _)| *id);

        for ((id, channel), (at, reason)) in mem::take(&mut self.dead_letters) {
            queue.dead_letters.push(StoredDeadLetter {
                id,
                channel,
                at,
                reason,
            });
        }
        queue
    }
}
