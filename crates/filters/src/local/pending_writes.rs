//! Writes whose outcome is not known.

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
use crate::membership::Unsettled;

/// The keys of announced writes: those still running, and those in doubt until their time is over.
pub(super) struct PendingWrites {
    clock: Box<dyn Clock>,
    doubt: Duration,
    most: usize,
    writes: Mutex<Writes>,
}

#[derive(Default)]
struct Writes {
    next: u64,
    open: HashMap<u64, Write>,
    doubts: VecDeque<(Time, Write)>,
    /// The number of keys in these writes.
    keys: usize,
    /// The writes that the last process left. They do not count towards the limit, because this process
    /// cannot settle them.
    inherited: Option<(Time, Write)>,
    /// The file from which the next process reads them; `None` without a folder.
    ledger: Option<Ledger>,
}

/// The keys of a write, and their slots in the ledger.
#[derive(Debug, Default)]
pub(super) struct Write {
    pub(super) hashes: Box<[u64]>,
    pub(super) slots: Box<[u32]>,
}

impl PendingWrites {
    pub(super) fn new(clock: Box<dyn Clock>, doubt: Duration, most: usize) -> Self {
        Self {
            clock,
            doubt,
            most,
            writes: Mutex::default(),
        }
    }

    /// Records writes in `ledger` from now on. `left` holds the writes that the last process had started. The
    /// database may still apply them, so they are in doubt from now on.
    pub(super) fn inherit(&self, (ledger, left): (Ledger, Write)) {
        let until = self.clock.now() + self.doubt;
        let mut writes = self.writes.lock();
        writes.inherited = Some((until, left));
        writes.ledger = Some(ledger);
    }

    /// Adds a write.
    ///
    /// # Errors
    ///
    /// `Overloaded` if there are too many unsettled writes, and `Unavailable` for errors of the file system.
    pub(super) fn enter(self: &Arc<Self>, hashes: &[u64]) -> Result<RegisteredWrite> {
        let mut writes = self.writes.lock();
        writes.forget(self.clock.now());

        if writes.keys + hashes.len() > self.most {
            let message = format!("{} unsettled writes, of at most {}", writes.keys, self.most);
            return Err(Error::new(ErrorKind::Overloaded, "memory", "announce", message));
        }

        let places = writes
            .ledger
            .as_mut()
            .map(|ledger| ledger.enter(hashes))
            .transpose()?;

        let id = writes.next;
        writes.next += 1;
        writes.keys += hashes.len();

        writes.open.insert(
            id,
            Write {
                hashes: hashes.into(),
                slots: places.unwrap_or_default(),
            },
        );

        Ok(RegisteredWrite {
            registry: Arc::clone(self),
            id,
        })
    }

    /// Returns the keys of all unsettled writes.
    pub(super) fn keys(&self) -> Vec<u64> {
        let mut writes = self.writes.lock();
        writes.forget(self.clock.now());

        let doubts = writes
            .doubts
            .iter()
            .chain(&writes.inherited)
            .map(|(_, write)| write);

        writes
            .open
            .values()
            .chain(doubts)
            .flat_map(|write| write.hashes.iter().copied())
            .collect()
    }

    pub(super) fn len(&self) -> usize {
        let mut writes = self.writes.lock();
        writes.forget(self.clock.now());

        writes.keys
            + writes
                .inherited
                .as_ref()
                .map_or(0, |(_, write)| write.hashes.len())
    }

    /// Returns a file handle for syncing the ledger, if there is one.
    pub(super) fn handle(&self) -> Option<io::Result<File>> {
        self.writes.lock().ledger.as_ref().map(Ledger::handle)
    }

    fn leave(&self, id: u64, settled: bool) {
        let mut writes = self.writes.lock();
        let Some(write) = writes.open.remove(&id) else {
            return;
        };

        if settled {
            writes.keys -= write.hashes.len();
            writes.free(&write);
        } else {
            writes.doubts.push_back((self.clock.now() + self.doubt, write));
        }
    }
}

impl Writes {
    /// Removes the writes whose time in doubt is over.
    fn forget(&mut self, now: Time) {
        while self.doubts.front().is_some_and(|(until, _)| *until <= now) {
            let Some((_, write)) = self.doubts.pop_front() else {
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
            ledger.leave(&write.slots);
        }
    }
}

backends::impl_debug!(PendingWrites { len: len(), most });

/// A registered write. If it is dropped without being settled, it is in doubt.
pub(super) struct RegisteredWrite {
    registry: Arc<PendingWrites>,
    id: u64,
}

impl Unsettled for RegisteredWrite {
    fn settled(self: Box<Self>) {
        self.registry.leave(self.id, true);
    }
}

impl Drop for RegisteredWrite {
    fn drop(&mut self) {
        self.registry.leave(self.id, false);
    }
}
