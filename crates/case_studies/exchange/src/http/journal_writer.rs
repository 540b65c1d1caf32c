use std::thread::{self, JoinHandle};

use backends::{Error, ErrorKind, Result};

use crate::{
    Market,
    journal::{JournalFile, Snapshot},
};

/// Writes the journal, and replaces it by a snapshot when it has become long.
pub(super) struct JournalWriter {
    journal: JournalFile,
    /// The thread that writes the new file.
    shortening: Option<JoinHandle<Result<Snapshot>>>,
}

impl JournalWriter {
    pub(super) const fn new(journal: JournalFile) -> Self {
        Self {
            journal,
            shortening: None,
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

    /// Begins or ends the replacement of a long journal. All that led to `market` has to be in it.
    pub(super) fn shorten(&mut self, market: &Market) {
        if self.shortening.as_ref().is_some_and(JoinHandle::is_finished) {
            self.finish();
        } else if self.shortening.is_none() && self.journal.is_long() {
            let write = self.journal.snapshot(market);
            self.shortening = thread::Builder::new()
                .name("snapshot".to_owned())
                .spawn(write)
                .ok();
        }
    }

    /// Waits for the end of a replacement.
    fn finish(&mut self) {
        let Some(thread) = self.shortening.take() else {
            return;
        };

        let ended = thread.join().unwrap_or_else(|_| {
            Err(Error::new(
                ErrorKind::Unavailable,
                "disk",
                "shorten",
                "the thread that writes it has failed",
            ))
        });

        if let Err(error) = ended.and_then(|snapshot| self.journal.replace(snapshot)) {
            // The journal stays as it is. The next attempt follows when it has grown further.
            #[cfg(feature = "tracing")]
            tracing::warn!(target: "patterns.exchange", %error, "the journal of the exchange cannot be shortened");
            let _ = error;
        }
    }
}

/// The next owner of the journal may open it at once.
impl Drop for JournalWriter {
    fn drop(&mut self) {
        self.finish();
    }
}
