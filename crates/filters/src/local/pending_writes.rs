//! Tracks the writes whose outcome is not known, so that a rebuild of the filter keeps their keys.
//!
//! A rebuild fills a new filter from a scan of the database. The scan may miss a row that is still being
//! written, and the new filter would then deny that row.
//!
//! A write is *settled* once the database has responded. If its caller goes away before that, it is *in
//! doubt*: the database may still apply it, for a limited time. The *ledger* is a file that passes these keys
//! to the next process.

use std::{
    collections::{HashMap, VecDeque},
    fs::File,
    io,
    sync::Arc,
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, Time};
use parking_lot::Mutex;

use super::ledger::Ledger;
use crate::membership::PendingWrite;

/// The keys of the writes that are not settled: those still running, and those in doubt until their time is
/// over.
pub(super) struct PendingWrites {
    clock: Box<dyn Clock>,
    /// How long a write stays in doubt.
    time_in_doubt: Duration,
    max_keys: usize,
    writes: Mutex<Writes>,
}

#[derive(Default)]
struct Writes {
    next_id: u64,
    running: HashMap<u64, Write>,
    /// The writes in doubt, oldest first.
    in_doubt: VecDeque<WriteInDoubt>,
    /// The number of keys in `running` and `in_doubt`, which `max_keys` limits.
    key_count: usize,
    /// The writes that the last process left. They do not count towards the limit, because this process
    /// cannot settle them.
    inherited: Option<WriteInDoubt>,
    /// The file from which the next process reads the keys of unsettled writes; `None` without a directory.
    ledger: Option<Ledger>,
}

/// A write that the database may still apply until `expires_at`.
struct WriteInDoubt {
    write: Write,
    expires_at: Time,
}

/// The keys of a write, and their slots in the ledger.
#[derive(Debug, Default)]
pub(super) struct Write {
    pub(super) hashes: Box<[u64]>,
    pub(super) slots: Box<[u32]>,
}

impl PendingWrites {
    pub(super) fn new(clock: Box<dyn Clock>, time_in_doubt: Duration, max_keys: usize) -> Self {
        Self {
            clock,
            time_in_doubt,
            max_keys,
            writes: Mutex::default(),
        }
    }

    /// Records writes in `ledger` from now on. `inherited` holds the writes that the last process had
    /// started. The database may still apply them, so they are in doubt from now on.
    pub(super) fn inherit(&self, ledger: Ledger, inherited: Write) {
        let expires_at = self.clock.now() + self.time_in_doubt;
        let mut writes = self.writes.lock();
        writes.inherited = Some(WriteInDoubt {
            write: inherited,
            expires_at,
        });
        writes.ledger = Some(ledger);
    }

    /// Adds a write.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if this write alone exceeds the limit,
    /// [`Overloaded`](ErrorKind::Overloaded) if there are too many unsettled writes, and
    /// [`Unavailable`](ErrorKind::Unavailable) for errors of the file system.
    pub(super) fn register(self: &Arc<Self>, hashes: &[u64]) -> Result<RegisteredWrite> {
        // `Overloaded` would invite retries that can never succeed.
        if hashes.len() > self.max_keys {
            let message = format!(
                "cannot announce {} keys in one call: that exceeds the configured max_unsettled of {}; announce them in smaller batches",
                hashes.len(),
                self.max_keys
            );
            return Err(Error::new(ErrorKind::Invalid, "memory", "announce", message));
        }

        let mut writes = self.writes.lock();
        writes.remove_expired(self.clock.now());

        if writes.key_count + hashes.len() > self.max_keys {
            let message = format!(
                "cannot announce more keys: {} keys already have a pending database write, and the limit (max_unsettled) is {}; retry later",
                writes.key_count, self.max_keys
            );
            return Err(Error::new(ErrorKind::Overloaded, "memory", "announce", message));
        }

        let slots = match &mut writes.ledger {
            Some(ledger) => ledger.insert(hashes)?,
            None => Box::default(),
        };

        let id = writes.next_id;
        writes.next_id += 1;
        writes.key_count += hashes.len();

        writes.running.insert(
            id,
            Write {
                hashes: hashes.into(),
                slots,
            },
        );

        Ok(RegisteredWrite {
            pending_writes: Arc::clone(self),
            id,
        })
    }

    /// Returns the keys of all unsettled writes.
    pub(super) fn keys(&self) -> Vec<u64> {
        let mut writes = self.writes.lock();
        writes.remove_expired(self.clock.now());

        let in_doubt = writes
            .in_doubt
            .iter()
            .chain(&writes.inherited)
            .map(|entry| &entry.write);

        writes
            .running
            .values()
            .chain(in_doubt)
            .flat_map(|write| write.hashes.iter().copied())
            .collect()
    }

    /// Returns the number of keys in unsettled writes.
    pub(super) fn len(&self) -> usize {
        let mut writes = self.writes.lock();
        writes.remove_expired(self.clock.now());

        let inherited_keys = writes
            .inherited
            .as_ref()
            .map_or(0, |entry| entry.write.hashes.len());
        writes.key_count + inherited_keys
    }

    /// Returns a file handle for syncing the ledger, if there is one.
    pub(super) fn sync_handle(&self) -> Option<io::Result<File>> {
        self.writes.lock().ledger.as_ref().map(Ledger::sync_handle)
    }

    /// Removes a running write, because the database has responded.
    fn settle(&self, id: u64) {
        let mut writes = self.writes.lock();
        if let Some(write) = writes.running.remove(&id) {
            writes.key_count -= write.hashes.len();
            writes.free_slots(&write);
        }
    }

    /// Puts a write in doubt, if it is still running.
    fn put_in_doubt(&self, id: u64) {
        let mut writes = self.writes.lock();
        if let Some(write) = writes.running.remove(&id) {
            let expires_at = self.clock.now() + self.time_in_doubt;
            writes.in_doubt.push_back(WriteInDoubt { write, expires_at });
        }
    }
}

impl Writes {
    /// Removes the writes whose time in doubt is over.
    fn remove_expired(&mut self, now: Time) {
        while let Some(WriteInDoubt { write, .. }) =
            self.in_doubt.pop_front_if(|entry| entry.expires_at <= now)
        {
            self.key_count -= write.hashes.len();
            self.free_slots(&write);
        }

        if let Some(WriteInDoubt { write, .. }) = self.inherited.take_if(|entry| entry.expires_at <= now) {
            self.free_slots(&write);
        }
    }

    fn free_slots(&mut self, write: &Write) {
        if let Some(ledger) = &mut self.ledger {
            ledger.release(&write.slots);
        }
    }
}

backends::impl_debug!(PendingWrites { len: len(), max_keys });

/// A registered write. If it is dropped without being settled, it is in doubt.
pub(super) struct RegisteredWrite {
    pending_writes: Arc<PendingWrites>,
    id: u64,
}

impl PendingWrite for RegisteredWrite {
    fn settled(self: Box<Self>) {
        self.pending_writes.settle(self.id);
    }
}

impl Drop for RegisteredWrite {
    fn drop(&mut self) {
        // This does nothing if `settled` has already removed the write.
        self.pending_writes.put_in_doubt(self.id);
    }
}
