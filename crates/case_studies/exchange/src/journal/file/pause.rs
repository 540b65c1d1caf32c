//! Remembers that an operator has paused trading: the empty file `JOURNAL.paused` exists for that time.
//!
//! A pause changes no order and no balance, so it is not an entry of the journal.

use std::fs::File;

use backends::{ErrorKind, Result};

use super::{JournalFile, io_error, remove_if_exists, sibling, sync_directory};

const SUFFIX: &str = ".paused";

impl JournalFile {
    /// Whether trading was paused and has not been resumed.
    #[cfg(feature = "http")]
    pub(crate) fn is_paused(&self) -> bool {
        sibling(&self.path, SUFFIX).exists()
    }

    /// Stores whether trading is paused. Blocks the thread until the directory of the journal is on disk.
    pub(crate) fn set_paused(&self, is_paused: bool) -> Result<()> {
        let marker = sibling(&self.path, SUFFIX);
        let changed = if is_paused {
            File::create(&marker).map(drop)
        } else {
            remove_if_exists(&marker)
        };

        changed
            .and_then(|()| sync_directory(&marker))
            .map_err(|error| io_error("pause", ErrorKind::Unavailable, &self.path, error))
    }
}
