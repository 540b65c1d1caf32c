//! Keeps a journal short: a new file, which begins with the state of the market, replaces it.

use std::{
    fs::{self, File},
    io::{self, ErrorKind::NotFound, Write},
    mem,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use backends::{ErrorKind, Result};

use super::{JournalFile, PIECE, failed, lock};
use crate::{
    journal::{
        begin,
        entry::{Content, SNAPSHOT, write_frame},
    },
    market::Market,
};

/// A new file for a journal, which begins with a snapshot.
#[derive(Debug)]
pub(crate) struct Snapshot {
    file: File,
    path: PathBuf,
    /// The length of the file.
    len: u64,
    /// The length of the state in it.
    state: u64,
    /// The length of the old journal when the snapshot was taken.
    old: u64,
}

impl JournalFile {
    /// Sets by how many bytes the journal grows until the service in [`http`](crate::http) replaces it by a
    /// snapshot: 64 MB, unless this is called. A journal whose snapshot is longer than that grows by the
    /// length of the snapshot.
    pub const fn set_growth(&mut self, bytes: u64) {
        self.growth = bytes;
    }

    /// Replaces the journal by a snapshot of the market, which has to be the one that the journal gives.
    /// Blocks the thread.
    ///
    /// # Errors
    ///
    /// `Unavailable` if the new file cannot be written. The journal is unchanged then, and can still be used.
    pub fn shorten(&mut self, market: &Market) -> Result<()> {
        let snapshot = self.snapshot(market)()?;
        self.replace(snapshot)
    }

    /// Whether it is time for a snapshot.
    pub(crate) fn is_long(&self) -> bool {
        self.len.saturating_sub(self.state.max(self.tried)) > self.growth.max(self.state)
    }

    /// Takes a snapshot of the market, and returns the function that writes it to a new file. Commands may be
    /// written to the journal meanwhile.
    pub(crate) fn snapshot(&mut self, market: &Market) -> impl FnOnce() -> Result<Snapshot> + Send + 'static {
        let state = market.state();
        let setup = begin(market.exchange().setup()).len();
        let path = new_path(&self.path);
        let old = self.len;
        self.tried = old;

        move || {
            let file = write(&path, &state[..setup], &state[setup..]);
            let file = file.map_err(|error| failed("shorten", ErrorKind::Unavailable, &path, error))?;
            let len = file.metadata().map_or(0, |file| file.len());

            Ok(Snapshot {
                file,
                path,
                len,
                state: state.len() as u64,
                old,
            })
        }
    }

    /// Lets the new file replace the journal, with all that was written since the snapshot was taken.
    ///
    /// # Errors
    ///
    /// As [`shorten`](Self::shorten).
    pub(crate) fn replace(&mut self, mut new: Snapshot) -> Result<()> {
        let failed = |error| failed("shorten", ErrorKind::Unavailable, &self.path, error);
        let mut at = new.old;

        let mut piece = vec![0; PIECE as usize];
        while at < self.len {
            let most = (self.len - at).min(PIECE) as usize;
            self.file.read_exact_at(&mut piece[..most], at).map_err(failed)?;
            new.file.write_all(&piece[..most]).map_err(failed)?;
            at += most as u64;
        }

        new.file.sync_data().map_err(failed)?;
        fs::rename(&new.path, &self.path).map_err(failed)?;

        // The next record is written once the new name is on disk. Until then, the old file has everything,
        // too.
        self.is_renamed = true;
        self.len = new.len + self.len - new.old;
        self.state = new.state;
        self.tried = 0;
        drop(mem::replace(&mut self.file, new.file));
        Ok(())
    }
}

/// Removes the new file of a process that died before it was complete.
pub(super) fn remove_new(journal: &Path) -> io::Result<()> {
    match fs::remove_file(new_path(journal)) {
        Err(error) if error.kind() != NotFound => Err(error),
        _ => Ok(()),
    }
}

fn new_path(journal: &Path) -> PathBuf {
    let mut path = journal.as_os_str().to_owned();
    path.push(".new");
    path.into()
}

fn write(path: &Path, setup: &[u8], state: &[u8]) -> io::Result<File> {
    let mut file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)?;

    lock(&file)?;
    file.write_all(&[setup, SNAPSHOT].concat())?;

    let mut frame = Vec::new();
    for piece in state.chunks(PIECE as usize) {
        frame.clear();
        write_frame(Content::Snapshot, piece, &mut frame);
        file.write_all(&frame)?;
    }

    frame.clear();
    write_frame(Content::EndOfSnapshot, &[], &mut frame);
    file.write_all(&frame)?;
    file.sync_data()?;
    Ok(file)
}
