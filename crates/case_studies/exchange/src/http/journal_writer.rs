//! Writes the journal of the service, and compacts it without holding up orders.
//!
//! Compaction replaces a long journal by a snapshot of the market. Another thread writes that snapshot, while
//! orders go on to the old file.

use std::thread::{self, JoinHandle};

use backends::{Error, ErrorKind, Result};

use crate::{
    Market,
    journal::{JournalFile, file::snapshot::Snapshot},
};

/// Writes the journal, and replaces it by a snapshot when it has become long.
pub(super) struct JournalWriter {
    journal: JournalFile,
    /// The thread that writes the new file.
    compaction: Option<JoinHandle<Result<Snapshot>>>,
}

impl JournalWriter {
    pub(super) const fn new(journal: JournalFile) -> Self {
        Self {
            journal,
            compaction: None,
        }
    }

    /// The length of the journal in bytes.
    pub(super) const fn len(&self) -> u64 {
        self.journal.len()
    }

    /// Writes entries, and waits until they are on disk.
    pub(super) fn commit(&mut self, entries: &[u8]) -> Result<()> {
        self.journal.write_entries(entries)?;
        self.journal.sync()
    }

    /// Stores whether trading is paused, and waits until that is on disk.
    pub(super) fn set_paused(&self, is_paused: bool) -> Result<()> {
        self.journal.set_paused(is_paused)
    }

    /// Begins a compaction if the journal is long, or completes one whose snapshot is written. Every change
    /// of `market` must already be in the journal.
    pub(super) fn compact(&mut self, market: &Market) {
        if self.compaction.as_ref().is_some_and(JoinHandle::is_finished) {
            self.finish();
        } else if self.compaction.is_none() && self.journal.needs_compaction() {
            let write = self.journal.snapshot(market);
            // If no thread can be started, the journal stays as it is, as after any failed compaction.
            self.compaction = thread::Builder::new()
                .name("snapshot".to_owned())
                .spawn(write)
                .ok();
        }
    }

    /// Waits for the snapshot that is being written, and lets it replace the journal.
    fn finish(&mut self) {
        let Some(thread) = self.compaction.take() else {
            return;
        };

        let written = thread.join().unwrap_or_else(|_| {
            Err(Error::new(
                ErrorKind::Unavailable,
                "disk",
                "compact",
                "the thread that writes the snapshot has failed",
            ))
        });

        if let Err(error) = written.and_then(|snapshot| self.journal.replace(snapshot)) {
            // The journal stays as it is. The next attempt follows when it has grown further.
            tracing::warn!(target: "patterns.exchange", %error, "cannot compact the exchange's journal");
        }
    }
}

/// Completes a running compaction, so that another process can open the journal right after the drop.
impl Drop for JournalWriter {
    fn drop(&mut self) {
        self.finish();
    }
}
