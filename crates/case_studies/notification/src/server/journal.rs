//! The journal of a queue on a server: turns the changes of the queue into writes of keys and values.
//!
//! The `LeasedWriter` collects these writes in batches, and sends them while this process owns the queue.
//!
//! A notification has two values: `Key::Notification` is what was accepted, and `Key::State` is its progress.
//! The state alone remains of a notification that has ended, for as long as its status is remembered.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::{Error, ErrorKind, Result};
use clock::Time;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::{
    batch::{Key, WriteBatch},
    record,
    writer::LeasedWriter,
};
use crate::{
    delivery_queue::{Change, Entry},
    idempotency::{Claim, IdempotencyKeys},
    journal::{Inserted, Journal, NewEntry, PendingWrite},
    provider::BoxFuture,
    queue::{Receipt, Settings},
};

/// The writer to the server, and copies of the values that are looked up: the owner of a queue reads from
/// the server only once, when it takes over.
pub(super) struct ServerJournal {
    pub(super) writer: LeasedWriter,
    /// The keys of recently accepted notifications, by which duplicates are recognized.
    pub(super) idempotency_keys: Mutex<IdempotencyKeys>,
    /// The encoded recipients, by their numbers.
    pub(super) recipients: Mutex<BTreeMap<u32, Box<[u8]>>>,
    /// Values that every owner of the queue needs, by their names.
    pub(super) secrets: Mutex<HashMap<Arc<str>, Box<[u8]>>>,
    /// The greatest id that was assigned.
    pub(super) last_id: AtomicU64,
}

impl ServerJournal {
    /// Waits for `written`, but fails as soon as the server accepts no writes.
    pub(super) async fn wait_for(&self, op: &'static str, written: PendingWrite<()>) -> Result<()> {
        tokio::select! {
            biased;
            written = written => written,
            error = self.writer.failure(op) => Err(error),
        }
    }

    /// Fails if the server would never accept these bytes as one value.
    pub(super) fn check_size(&self, op: &'static str, value: &[u8]) -> Result<()> {
        let max = self.writer.storage().max_value_bytes();
        if value.len() <= max {
            return Ok(());
        }

        let text = format!(
            "cannot store a value of {} bytes; the maximum is {max} bytes",
            value.len()
        );
        Err(Error::new(ErrorKind::Invalid, self.backend(), op, text))
    }

    /// Fails if the server has no room for new notifications or recipients.
    pub(super) fn check_room(&self, op: &'static str) -> Result<()> {
        if self.writer.storage().is_full() {
            let text = "the server is out of memory";
            return Err(Error::new(ErrorKind::Overloaded, self.backend(), op, text));
        }
        Ok(())
    }

    /// Fails if these encoded notifications are too much for one write, or for the server.
    fn check_insert(&self, values: &[Vec<u8>]) -> Result<()> {
        /// The server writes them in one step, and serves no other client meanwhile.
        const MAX_COUNT: usize = 10_000;
        /// Servers accept only a few times as much in one request.
        const MAX_BYTES: usize = 100_000_000;

        let count = values.len();
        let bytes: usize = values.iter().map(Vec::len).sum();
        if count > MAX_COUNT || bytes > MAX_BYTES {
            let text = format!(
                "cannot store {count} notifications with a total of {bytes} bytes in one call; the maximum \
                 is {MAX_COUNT} notifications and {MAX_BYTES} bytes"
            );
            return Err(Error::new(ErrorKind::Invalid, self.backend(), "put", text));
        }

        self.check_room("put")?;
        values.iter().try_for_each(|value| self.check_size("put", value))
    }

    /// Call this under the lock of `secrets`, so that values reach memory and the server in the same order.
    fn write_value(&self, name: &str, value: &[u8]) -> PendingWrite<()> {
        self.writer
            .write("keep", |batch| batch.set(Key::Secret(name.into()), value))
    }

    /// Adds the greatest id so far, which may be `id`, to the batch. The stored id thus never goes back.
    fn add_last_id(&self, batch: &mut WriteBatch, id: u64) {
        let last_id = self.last_id.fetch_max(id, Ordering::Relaxed).max(id);
        batch.set(Key::LastId, last_id.to_le_bytes());
    }

    fn add_changes(&self, batch: &mut WriteBatch, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Stored(entry) => {
                    batch.set(Key::Notification(entry.id), record::encode_notification(&entry));
                    self.add_last_id(batch, entry.id);
                }
                Change::Updated { id, progress } => {
                    batch.set(Key::State(id), record::encode_progress(&progress));
                }
                Change::Completed { id, progress } => {
                    batch.remove(Key::Notification(id));
                    batch.set(Key::State(id), record::encode_progress(&progress));
                }
                Change::Forgotten { id } => batch.remove(Key::State(id)),
                Change::Removed { id } => {
                    batch.remove(Key::Notification(id));
                    batch.remove(Key::State(id));
                }
                Change::DeadLetterAdded {
                    id,
                    channel,
                    at,
                    reason,
                } => {
                    batch.set(Key::Dead(id, channel), record::encode_dead_letter(at, &reason));
                }
                Change::DeadLetterRemoved { id, channel } => batch.remove(Key::Dead(id, channel)),
            }
        }
    }
}

impl Journal for ServerJournal {
    fn backend(&self) -> &'static str {
        self.writer.storage().backend()
    }

    fn insert(&self, entries: Vec<NewEntry>, now: Time, settings: &Settings) -> PendingWrite<Inserted> {
        let values: Vec<_> = entries
            .iter()
            .map(|new| record::encode_notification(&new.entry))
            .collect();
        if let Err(error) = self.check_insert(&values) {
            return Box::pin(async { Err(error) });
        }

        // The lock of the idempotency keys is held until they are in the batch, so that a duplicate is not
        // acknowledged before the original.
        let has_keys = entries.iter().any(|new| new.idempotency_key.is_some());
        let mut keys = has_keys.then(|| self.idempotency_keys.lock());

        let mut receipts = Vec::with_capacity(entries.len());
        let written = self.writer.write("put", |batch| {
            for (new, value) in entries.iter().zip(values) {
                let id = new.entry.id;

                if let (Some(keys), Some(key)) = (&mut keys, &new.idempotency_key) {
                    let claim = Claim {
                        id,
                        at: now,
                        fingerprint: new.fingerprint,
                    };

                    // `claim` reserves the key for `id`, or returns the id of the notification that has it
                    // already. It also evicts old keys from memory, which are removed from the server in the
                    // same batch.
                    let on_expired = |expired| batch.remove(Key::Idempotency(expired));
                    if let Some(earlier_id) = keys.claim(key, claim, settings, on_expired) {
                        receipts.push(Receipt {
                            id: earlier_id,
                            known: true,
                        });
                        continue;
                    }
                    batch.set(
                        Key::Idempotency(Arc::from(&**key)),
                        record::encode_key_claim(claim),
                    );
                }

                batch.set(Key::Notification(id), value);
                receipts.push(Receipt { id, known: false });
            }

            self.add_last_id(batch, entries.last().map_or(0, |last| last.entry.id));
        });
        drop(keys);

        Box::pin(async move {
            written.await?;
            Ok(Inserted { entries, receipts })
        })
    }

    fn fingerprints<'a>(
        &'a self,
        keys: &'a [Box<str>],
        now: Time,
        settings: Settings,
    ) -> BoxFuture<'a, Result<Vec<Option<u64>>>> {
        Box::pin(async move { Ok(self.idempotency_keys.lock().fingerprints(keys, now, &settings)) })
    }

    fn store(&self, op: &'static str, changes: Vec<Change>) -> PendingWrite<()> {
        // A repeated call changes nothing, and finds in memory what the server may not have yet.
        if changes.is_empty() {
            return self.writer.flush(op);
        }
        self.writer.write(op, |batch| self.add_changes(batch, changes))
    }

    fn replace(&self, changes: Vec<Change>, entry: Entry) -> PendingWrite<()> {
        let value = record::encode_notification(&entry);
        self.writer.write("replace", |batch| {
            self.add_changes(batch, changes);
            batch.set(Key::Notification(entry.id), value);
        })
    }

    fn get_or_insert<'a>(&'a self, name: &'a str, new: &'a [u8]) -> BoxFuture<'a, Result<Box<[u8]>>> {
        Box::pin(async move {
            self.check_size("keep", new)?;
            self.check_writable("keep")?;

            let (value, written) = {
                let mut secrets = self.secrets.lock();
                if let Some(known) = secrets.get(name) {
                    // The call that has inserted it may still be waiting for the server. `flush` waits for that
                    // write, so that no caller uses a value that a crash could lose.
                    (known.clone(), self.writer.flush("keep"))
                } else {
                    secrets.insert(name.into(), new.into());
                    (new.into(), self.write_value(name, new))
                }
            };

            self.wait_for("keep", written).await?;
            Ok(value)
        })
    }

    fn set<'a>(&'a self, name: &'a str, value: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.check_size("keep", value)?;
            self.check_writable("keep")?;

            let written = {
                let mut secrets = self.secrets.lock();
                secrets.insert(name.into(), value.into());
                self.write_value(name, value)
            };
            self.wait_for("keep", written).await
        })
    }

    fn check_ownership(&self, op: &'static str) -> Result<()> {
        self.writer.check_ownership(op)
    }

    fn check_writable(&self, op: &'static str) -> Result<()> {
        self.writer.check_writable(op)
    }

    fn failure(&self, op: &'static str) -> BoxFuture<'_, Error> {
        Box::pin(self.writer.failure(op))
    }

    fn has_valid_lease(&self) -> bool {
        self.writer.has_valid_lease()
    }
}
