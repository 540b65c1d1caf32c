//! The attempts of pending entries, in one hash for each partition and group.
//!
//! An entry is *pending* from its delivery until its acknowledgement. One member of the group owns a
//! partition at a time, and a new owner *inherits* the pending entries of earlier ones.
//!
//! A field is the id of an entry, with its [`Attempts`] as the value. A field `released:CONSUMER` says that
//! this consumer gave up the partition in good order: those of its pending entries that have no field never
//! reached a handler.
//!
//! This file sends nothing. It builds the commands, and the member sends them.

use std::collections::{HashMap, HashSet};

use ::redis::{Cmd, Value, cmd};

use super::reply;
use crate::{Position, backend::Attempts};

const RELEASED_PREFIX: &str = "released:";

/// A member's copy of the hash of a partition that it owns.
#[derive(Debug)]
pub(super) struct AttemptHash {
    key: String,
    /// The attempts of the entries that the member has received.
    current: HashMap<Position, Attempts>,
    /// Entries among them whose attempts are not stored yet.
    unsaved: HashSet<Position>,
    /// Fields to delete.
    obsolete: Vec<String>,
    inherited: Inherited,
}

/// What earlier owners of the partition have left in the hash.
#[derive(Debug)]
enum Inherited {
    NotLoaded,
    Loaded {
        attempts: HashMap<Position, Attempts>,
        /// The consumers that have a field `released:CONSUMER`.
        released: Vec<String>,
    },
    /// All of their pending entries are claimed.
    Claimed,
}

/// The fields of a hash.
pub(super) struct StoredHash {
    pub(super) attempts: HashMap<Position, Attempts>,
    /// The consumers that have a field `released:CONSUMER`.
    released: Vec<String>,
}

impl StoredHash {
    /// Parses the reply to `HGETALL`; `None` if it is malformed.
    pub(super) fn parse(reply: &Value) -> Option<Self> {
        let Value::Array(fields) = reply else { return None };
        let mut attempts = HashMap::new();

        let mut released = Vec::new();

        // The reply alternates between the name of a field and its value.
        for pair in fields.chunks(2) {
            let [field @ Value::BulkString(name), Value::BulkString(value)] = pair else {
                return None;
            };

            match name.strip_prefix(RELEASED_PREFIX.as_bytes()) {
                Some(consumer) => released.push(String::from_utf8_lossy(consumer).into_owned()),
                None => {
                    // An unreadable field is skipped. `inherit` then uses the server's count of deliveries.
                    if let Some(position) = reply::position(field)
                        && let Some(saved) = Attempts::from_bytes(value)
                    {
                        attempts.insert(position, saved);
                    }
                }
            }
        }

        Some(Self { attempts, released })
    }
}

impl AttemptHash {
    pub(super) fn new(key: String) -> Self {
        Self {
            key,
            current: HashMap::new(),
            unsaved: HashSet::new(),
            obsolete: Vec::new(),
            inherited: Inherited::NotLoaded,
        }
    }

    pub(super) fn is_loaded(&self) -> bool {
        !matches!(self.inherited, Inherited::NotLoaded)
    }

    /// Whether pending entries of earlier owners may be left.
    pub(super) fn is_taking_over(&self) -> bool {
        !matches!(self.inherited, Inherited::Claimed)
    }

    /// Reads the hash, and takes back an earlier release by `consumer`, which is about to receive entries
    /// again.
    pub(super) fn load_commands(&self, consumer: &str) -> [Cmd; 2] {
        [
            cmd("HGETALL").arg(&self.key).clone(),
            cmd("HDEL")
                .arg(&self.key)
                .arg(format!("{RELEASED_PREFIX}{consumer}"))
                .clone(),
        ]
    }

    /// Takes the reply to `HGETALL`; `None` if it is malformed.
    pub(super) fn load(&mut self, reply: &Value) -> Option<()> {
        let StoredHash { attempts, released } = StoredHash::parse(reply)?;
        self.inherited = Inherited::Loaded { attempts, released };
        Some(())
    }

    /// Takes over an entry that is pending for `consumer`, and that the server has counted `deliveries` for.
    /// Returns how often it may have reached a handler.
    pub(super) fn inherit(&mut self, position: Position, consumer: &[u8], deliveries: u32) -> u32 {
        if let Inherited::Loaded { attempts, released } = &mut self.inherited {
            // The server's count may be one ahead of the saved one, after an attempt that was counted and
            // then taken back. If it is further ahead, a consumer of release 0.1.0, which saves no attempts,
            // has had the entry since. The saved attempts are then outdated.
            if let Some(saved) = attempts.remove(&position)
                && saved.next_number() >= deliveries
            {
                self.current.insert(position, saved);
            }

            let is_released = released.iter().any(|name| name.as_bytes() == consumer);
            // After a clean release, a first delivery without saved attempts never reached a handler.
            if is_released && deliveries <= 1 {
                return self.deliveries(position);
            }
        }

        // Without saved attempts, assume that each delivery that the server has counted reached a handler.
        if !self.current.contains_key(&position) {
            self.set(position, Attempts::from_deliveries(deliveries.max(1)));
        }
        self.deliveries(position)
    }

    /// Notes that all pending entries are claimed, and marks the remaining inherited fields for deletion.
    /// `inherit` has taken the fields of all pending entries, so the remaining attempts belong to
    /// acknowledged ones.
    pub(super) fn finish_takeover(&mut self) {
        if let Inherited::Loaded { attempts, released } = &self.inherited {
            self.obsolete.extend(attempts.keys().map(Position::to_string));
            self.obsolete.extend(
                released
                    .iter()
                    .map(|consumer| format!("{RELEASED_PREFIX}{consumer}")),
            );
        }
        self.inherited = Inherited::Claimed;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.current.is_empty()
    }

    pub(super) fn get(&self, position: Position) -> Option<Attempts> {
        self.current.get(&position).copied()
    }

    /// How often the entry may have reached a handler; 0 if it has no recorded attempts.
    pub(super) fn deliveries(&self, position: Position) -> u32 {
        self.get(position).map_or(0, |attempts| attempts.deliveries())
    }

    pub(super) fn set(&mut self, position: Position, attempts: Attempts) {
        self.current.insert(position, attempts);
        self.unsaved.insert(position);
    }

    /// Forgets an entry that is acknowledged.
    pub(super) fn remove(&mut self, position: Position) {
        if self.current.remove(&position).is_some() {
            self.unsaved.remove(&position);
            self.obsolete.push(position.to_string());
        }
    }

    /// Stores the changed attempts, if there are any. Call [`mark_saved`](Self::mark_saved) when it has
    /// succeeded.
    pub(super) fn save_command(&self) -> Option<Cmd> {
        (!self.unsaved.is_empty()).then(|| self.hset_unsaved_command())
    }

    pub(super) fn mark_saved(&mut self) {
        self.unsaved.clear();
    }

    /// Stores the changed attempts and the release by `consumer`, both or neither.
    pub(super) fn release_command(&self, consumer: &str) -> Cmd {
        let mut command = self.hset_unsaved_command();
        // One `HSET` is atomic. Only the name of this field matters, so its value is empty.
        command.arg(format!("{RELEASED_PREFIX}{consumer}")).arg("");
        command
    }

    /// Deletes the obsolete fields, if there are any. If it fails, the next owner deletes them.
    pub(super) fn take_delete_command(&mut self) -> Option<Cmd> {
        if self.obsolete.is_empty() {
            return None;
        }

        let mut command = cmd("HDEL");
        command.arg(&self.key).arg(&self.obsolete);
        self.obsolete.clear();
        Some(command)
    }

    fn hset_unsaved_command(&self) -> Cmd {
        let mut command = cmd("HSET");
        command.arg(&self.key);

        for position in &self.unsaved {
            if let Some(attempts) = self.current.get(position) {
                command.arg(position.to_string()).arg(attempts.to_bytes());
            }
        }

        command
    }
}
