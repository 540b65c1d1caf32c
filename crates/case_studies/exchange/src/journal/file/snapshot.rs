//! Compaction keeps a journal short: a new file, which begins with a snapshot of the market, replaces it.
//!
//! The snapshot is written to `JOURNAL.new` while the journal takes further records. Those are then copied
//! behind the snapshot, and the new file is renamed. A crash at any point leaves one complete journal.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown},
    path::{Path, PathBuf},
};

use backends::{ErrorKind, Result};

use super::{CHUNK_LEN, JournalFile, PRIVATE_MODE, io_error, lock, remove_if_exists, sibling};
use crate::{
    journal::{
        frame::{Content, SNAPSHOT_MARKER, write_frame},
        header,
    },
    market::Market,
};

/// The suffix of the new file while it is written.
const SUFFIX: &str = ".new";

/// A new file for a journal, which begins with a snapshot.
#[derive(Debug)]
pub(crate) struct Snapshot {
    file: File,
    path: PathBuf,
    /// The length of the file.
    len: u64,
    /// The length of the state in it.
    state_len: u64,
    /// The length of the old journal when the snapshot was taken.
    old_len: u64,
}

impl JournalFile {
    /// Sets by how many bytes the journal grows until the service in the module `http` replaces it by a
    /// snapshot: 64 MB, unless this is called. A journal whose snapshot is longer than that grows by the
    /// length of the snapshot.
    pub const fn set_compaction_threshold(&mut self, bytes: u64) {
        self.compaction_threshold = bytes;
    }

    /// Replaces the journal by a snapshot of `market`, which must be the result of replaying this journal.
    /// Blocks the thread.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) if the new file cannot be written. The journal is unchanged
    /// then, and can still be used.
    pub fn compact(&mut self, market: &Market) -> Result<()> {
        let write_snapshot = self.snapshot(market);
        let snapshot = write_snapshot()?;
        self.replace(snapshot)
    }

    /// Whether it is time for a snapshot.
    #[cfg(feature = "http")]
    pub(crate) fn needs_compaction(&self) -> bool {
        // After a failed compaction, the growth counts from that attempt.
        let baseline = self.snapshot_len.max(self.len_at_compaction_attempt);
        let growth = self.len.saturating_sub(baseline);

        // A large state is not written again for a small gain.
        growth > self.compaction_threshold.max(self.snapshot_len)
    }

    /// Takes a snapshot of the market, and returns the function that writes it to a new file. Commands may be
    /// written to the journal meanwhile.
    pub(crate) fn snapshot(&mut self, market: &Market) -> impl FnOnce() -> Result<Snapshot> + Send + 'static {
        let state = market.state();
        // The state does not say why orders were cancelled. The reasons go into the frame that ends the
        // snapshot.
        let cancel_reasons = market.cancel_reasons();
        let header_len = header(market.exchange().setup()).len();
        let path = sibling(&self.path, SUFFIX);
        let old_len = self.len;
        self.len_at_compaction_attempt = old_len;

        move || {
            let write_error = |error| io_error("compact", ErrorKind::Unavailable, &path, error);
            // The state begins with the header of the journal, which is written outside of the frames.
            let (header, body) = state.split_at(header_len);
            let file = write_file(&path, header, body, &cancel_reasons).map_err(write_error)?;
            let len = file.metadata().map_err(write_error)?.len();

            Ok(Snapshot {
                file,
                path,
                len,
                state_len: state.len() as u64,
                old_len,
            })
        }
    }

    /// Lets the new file replace the journal, with all that was written since the snapshot was taken.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) if the disk fails. The journal is unchanged then.
    pub(crate) fn replace(&mut self, mut new: Snapshot) -> Result<()> {
        let write_error = |error| io_error("compact", ErrorKind::Unavailable, &self.path, error);
        // Copy the records that were appended since the snapshot was taken.
        let mut offset = new.old_len;

        let mut chunk = vec![0; CHUNK_LEN as usize];
        while offset < self.len {
            let len = (self.len - offset).min(CHUNK_LEN) as usize;
            self.file
                .read_exact_at(&mut chunk[..len], offset)
                .map_err(write_error)?;
            new.file.write_all(&chunk[..len]).map_err(write_error)?;
            offset += len as u64;
        }

        copy_permissions(&self.file, &new.file).map_err(write_error)?;
        new.file.sync_all().map_err(write_error)?;
        fs::rename(&new.path, &self.path).map_err(write_error)?;

        // This flag makes the journal sync its directory before it writes the next record. If a crash undoes
        // the rename before that, the old file still has everything.
        self.needs_directory_sync = true;
        // The new file has the snapshot and the copied records.
        self.len = new.len + self.len - new.old_len;
        self.snapshot_len = new.state_len;
        self.len_at_compaction_attempt = 0;
        self.file = new.file;
        Ok(())
    }
}

/// Removes the new file of a process that died before it was complete.
pub(super) fn remove_temporary(journal: &Path) -> io::Result<()> {
    remove_if_exists(&sibling(journal, SUFFIX))
}

/// Lets those who can read the journal, such as a backup job, read the file that replaces it.
fn copy_permissions(journal: &File, new: &File) -> io::Result<()> {
    let wanted = journal.metadata()?;
    // This fails unless the process is a member of that group, which must not prevent every compaction.
    let _ = fchown(new, None, Some(wanted.gid()));

    // Some file systems give all files one mode, and refuse to set it.
    if new.metadata()?.permissions() == wanted.permissions() {
        return Ok(());
    }
    new.set_permissions(wanted.permissions())
}

/// Writes a locked file that is a whole journal, and waits until it is on disk.
fn write_file(path: &Path, header: &[u8], state: &[u8], cancel_reasons: &[u8]) -> io::Result<File> {
    let mut file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(PRIVATE_MODE)
        .open(path)?;

    // The lock belongs to the file, not to its name. It is taken before the rename, so that no
    // other process can take the journal afterwards.
    lock(&file)?;
    file.write_all(&[header, SNAPSHOT_MARKER].concat())?;

    let mut frame = Vec::new();
    for chunk in state.chunks(CHUNK_LEN as usize) {
        frame.clear();
        write_frame(Content::Snapshot, chunk, &mut frame);
        file.write_all(&frame)?;
    }

    frame.clear();
    write_frame(Content::EndOfSnapshot, cancel_reasons, &mut frame);
    file.write_all(&frame)?;
    file.sync_data()?;
    Ok(file)
}
