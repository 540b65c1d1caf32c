//! The values that a server has, put together.

use std::{collections::BTreeMap, sync::Arc};

use clock::Time;
use hashbrown::HashMap;

use super::{
    batch::{Key, VERSION},
    record::{self, Progress, StoredNotice},
};
use crate::{form, journaled_queue::StoredQueue, notice::Channel};

/// Values that are added in any order; of one key, the last counts.
#[derive(Debug, Default)]
pub(super) struct LoadedValues {
    notices: HashMap<u64, StoredNotice>,
    progress: HashMap<u64, Progress>,
    dead: HashMap<(u64, Channel), (Time, Box<str>)>,
    pub(super) known: HashMap<Arc<str>, (u64, Time)>,
    pub(super) people: BTreeMap<u32, Box<[u8]>>,
    last: u64,
    pub(super) secrets: HashMap<Arc<str>, Box<[u8]>>,
}

impl LoadedValues {
    /// Adds or removes the value whose key has this [kind](Key::kind) and text; `None` if it is damaged, or
    /// from a later release.
    pub(super) fn add(&mut self, kind: usize, text: &[u8], value: Option<&[u8]>) -> Option<()> {
        let key = Key::parse(kind, str::from_utf8(text).ok()?)?;
        let value = match value {
            Some(value) => Some(value.strip_prefix(&[VERSION])?),
            None => None,
        };

        match (key, value) {
            (Key::Notice(id), Some(value)) => drop(self.notices.insert(id, record::notice_from(id, value)?)),
            (Key::Notice(id), None) => drop(self.notices.remove(&id)),
            (Key::State(id), Some(value)) => drop(self.progress.insert(id, record::progress_from(value)?)),
            (Key::State(id), None) => drop(self.progress.remove(&id)),
            (Key::Dead(id, channel), Some(value)) => {
                self.dead.insert((id, channel), record::death_from(value)?);
            }
            (Key::Dead(id, channel), None) => drop(self.dead.remove(&(id, channel))),
            (Key::Known(key), Some(value)) => drop(self.known.insert(key, record::known_from(value)?)),
            (Key::Known(key), None) => drop(self.known.remove(&key)),
            (Key::Person(person), Some(value)) => drop(self.people.insert(person, value.into())),
            (Key::Person(person), None) => drop(self.people.remove(&person)),
            (Key::Secret(name), Some(value)) => drop(self.secrets.insert(name, value.into())),
            (Key::Secret(name), None) => drop(self.secrets.remove(&name)),
            (Key::Last, value) => self.last = u64::from_le_bytes(value?.try_into().ok()?),
        }

        Some(())
    }

    /// Takes out the notices that were in progress, the dead letters, and the notices that have ended.
    pub(super) fn stored(&mut self) -> StoredQueue {
        let notices = std::mem::take(&mut self.notices).into_values();
        let mut entries: Vec<_> = notices
            .map(|StoredNotice { mut entry, wall }| {
                // The progress may be older than the notice, if that was replaced.
                let newer = self
                    .progress
                    .remove(&entry.id)
                    .filter(|progress| progress.version > entry.version);

                if let Some(Progress {
                    version,
                    at,
                    expires,
                    deliveries,
                }) = newer
                {
                    entry.version = version;
                    entry.at = at;
                    entry.expires = expires;
                    entry.deliveries = deliveries;
                }

                if let Some((wall, zone)) = wall {
                    form::find_again(&mut entry, &wall, &zone);
                }
                entry
            })
            .collect();

        entries.sort_unstable_by_key(|entry| (entry.at, entry.id));
        let dead = std::mem::take(&mut self.dead).into_iter();
        let dead = dead
            .map(|((id, channel), (at, why))| (id, channel, at, why))
            .collect();

        // What is left belongs to notices that have ended. Earlier releases leave it as it is.
        let ended = std::mem::take(&mut self.progress).into_iter();
        let mut ended: Vec<_> = ended.map(|(id, progress)| (id, progress.deliveries)).collect();
        ended.sort_unstable_by_key(|(id, _)| *id);

        StoredQueue {
            last: self.last,
            entries,
            dead,
            ended,
        }
    }
}
