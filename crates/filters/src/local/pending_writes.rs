//! Tracks the writes whose outcome is not known, so that a rebuild of the filter keeps their keys.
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

/// The keys of announced writes: those still running, and those in doubt until their time is over.
pub(super) struct PendingWrites {
    clock: Box<dyn Clock>,
    in_doubt: Duration,
    max_keys: usize,
    writes: Mutex<Writes>,
}

#[derive(Default)]
struct Writes {
    next_id: u64,
    running: HashMap<u64, Write>,
    /// The writes in doubt, each with the end of that time, oldest first.
    doubtful: VecDeque<(Time, Write)>,
    /// The number of keys in these writes.
    keys: usize,
    /// The writes that the last process left. They do not count towards the limit, because this process
    /// cannot settle them.
    inherited: Option<(Time, Write)>,
    /// The file from which the next process reads them; `None` without a directory.
    ledger: Option<Ledger>,
}

/// The keys of a write, and their slots in the ledger.
#[derive(Debug, Default)]
pub(super) struct Write {
    pub(super) hashes: Box<[u64]>,
    pub(super) slots: Box<[u32]>,
}

impl PendingWrites {
    pub(super) fn new(clock: Box<dyn Clock>, in_doubt: Duration, max_keys: usize) -> Self {
        Self {
            clock,
            in_doubt,
            max_keys,
            writes: Mutex::default(),
        }
    }

    /// Records writes in `ledger` from now on. `inherited` holds the writes that the last process had
    /// started. The database may still apply them, so they are in doubt from now on.
    pub(super) fn inherit(&self, (ledger, inherited): (Ledger, Write)) {
        let until = self.clock.now() + self.in_doubt;
        let mut writes = self.writes.lock();
        writes.inherited = Some((until, inherited));
        writes.ledger = Some(ledger);
    }

    /// Adds a write.
    ///
    /// # Errors
    ///
    /// [`Overloaded`](ErrorKind::Overloaded) if there are too many unsettled writes, and
    /// [`Unavailable`](ErrorKind::Unavailable) for errors of the file system.
    pub(super) fn register(self: &Arc<Self>, hashes: &[u64]) -> Result<RegisteredWrite> {
        let mut writes = self.writes.lock();
        writes.remove_expired(self.clock.now());

        if writes.keys + hashes.len() > self.max_keys {
            let message = format!("{} unsettled writes, of at most {}", writes.keys, self.max_keys);
            return Err(Error::new(ErrorKind::Overloaded, "memory", "announce", message));
        }

        let slots = writes
            .ledger
            .as_mut()
            .map(|ledger| ledger.insert(hashes))
            .transpose()?;

        let id = writes.next_id;
        writes.next_id += 1;
        writes.keys += hashes.len();

        writes.running.insert(
            id,
            Write {
                hashes: hashes.into(),
                slots: slots.unwrap_or_default(),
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

        let doubtful = writes
            .doubtful
            .iter()
            .chain(&writes.inherited)
            .map(|(_, write)| write);

        writes
            .running
            .values()
            .chain(doubtful)
            .flat_map(|write| write.hashes.iter().copied())
            .collect()
    }

    pub(super) fn len(&self) -> usize {
        let mut writes = self.writes.lock();
        writes.remove_expired(self.clock.now());

        writes.keys
            + writes
                .inherited
                .as_ref()
                .map_or(0, |(_, write)| write.hashes.len())
    }

    /// Returns a file handle for syncing the ledger, if there is one.
    pub(super) fn sync_handle(&self) -> Option<io::Result<File>> {
        self.writes.lock().ledger.as_ref().map(Ledger::sync_handle)
    }

    /// Ends a running write: removes it if it was `settled`, and otherwise puts it in doubt.
    fn finish(&self, id: u64, settled: bool) {
        let mut writes = self.writes.lock();
        let Some(write) = writes.running.remove(&id) else {
            return;
        };

        if settled {
            writes.keys -= write.hashes.len();
            writes.free(&write);
        } else {
            writes
                .doubtful
                .push_back((self.clock.now() + self.in_doubt, write));
        }
    }
}

impl Writes {
    /// Removes the writes whose time in doubt is over.
    fn remove_expired(&mut self, now: Time) {
        while self.doubtful.front().is_some_and(|(until, _)| *until <= now) {
            let Some((_, write)) = self.doubtful.pop_front() else {
                break;
            };
            self.keys -= write.hashes.len();
            self.free(&write);
        }

        if let Some((_, write)) = self.inherited.take_if(|(until, _)| *until <= now) {
            self.free(&write);
        }
    }

    fn free(&mut self, write: &Write) {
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
        self.pending_writes.finish(self.id, true);
    }
}

impl Drop for RegisteredWrite {
    fn drop(&mut self) {
        // This does nothing if `settled` has already removed the write.
        self.pending_writes.finish(self.id, false);
    }
}
