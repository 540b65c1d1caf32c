//! The files in which a filter survives the process.
//!
//! `current` contains the number of the valid epoch. `<epoch>.filter` is the filter as it came into use, and
//! `<epoch>.journal` contains the keys added since it was created. `ledger` contains the keys of unsettled
//! writes. `hasher` identifies the hasher of the caller, if the builder did not set one. Files of other
//! epochs are obsolete.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use backends::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};

use super::journal::{Journal, JournalHeader};
use crate::AnyFilter;

/// A folder that this process uses.
#[derive(Debug)]
pub(super) struct FilterFolder {
    folder: PathBuf,
    name: JournalHeader,
    pub(super) journals: Mutex<Journals>,
    _lock: Lock,
}

/// The exclusive lock on a folder. Dropping it releases the lock.
#[derive(Debug)]
struct Lock(File);

impl Lock {
    fn take(folder: &Path) -> Result<Self> {
        let path = folder.join("lock");
        let file = File::create(&path).map_err(|error| failed("open", &path, error))?;
        flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|error| {
            let message = format!("another process uses {}", folder.display());
            Error::new(ErrorKind::Conflict, "memory", "open", message).with_source(error)
        })?;
        Ok(Self(file))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that was just started also has it open until it
        // runs another program.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// The open journals.
#[derive(Debug, Default)]
pub(super) struct Journals {
    pub(super) serving: Option<Journal>,
    pub(super) next: Option<Journal>,
    /// The number of additions so far.
    pub(super) added: u64,
}

impl Journals {
    /// Accepts no more keys, because it is unknown which of them are on disk.
    pub(super) fn give_up(&mut self) {
        [&mut self.serving, &mut self.next]
            .into_iter()
            .flatten()
            .for_each(Journal::give_up);
    }
}

/// The state that an earlier process stored.
#[derive(Debug)]
pub(super) struct StoredFilter {
    pub(super) epoch: u64,
    pub(super) filter: AnyFilter,
    /// The maximum number of late keys.
    pub(super) late: u64,
    /// The keys that were added later.
    pub(super) later: Vec<u64>,
}

impl FilterFolder {
    /// Locks the folder, and reads the stored filter if it can be trusted.
    ///
    /// # Errors
    ///
    /// `Conflict` if another process uses the folder, and errors of the file system.
    pub(super) fn open(folder: &Path, hasher: u64, synced: bool) -> Result<(Self, Option<StoredFilter>)> {
        fs::create_dir_all(folder).map_err(|error| failed("open", folder, error))?;
        let lock = Lock::take(folder)?;

        let name = JournalHeader {
            epoch: 0,
            boot: boot(),
            hasher,
            late: 0,
            synced,
        };

        let mut files = Self {
            folder: folder.to_owned(),
            name,
            journals: Mutex::default(),
            _lock: lock,
        };

        let found = files.find().map_err(|error| failed("open", folder, error))?;
        Ok((files, found))
    }

    fn find(&mut self) -> io::Result<Option<StoredFilter>> {
        let current = fs::read_to_string(self.folder.join("current"));
        let Some(epoch) = current.ok().and_then(|epoch| epoch.trim().parse().ok()) else {
            return Ok(None);
        };

        // If a file is missing or damaged, there is no usable filter until the next rebuild.
        let Ok(bytes) = fs::read(self.path(epoch, "filter")) else {
            return Ok(None);
        };

        let Ok(filter) = AnyFilter::decode(&bytes, self.name.hasher) else {
            return Ok(None);
        };

        let name = JournalHeader { epoch, ..self.name };
        match Journal::open(&self.path(epoch, "journal"), name) {
            Ok(Some((journal, JournalHeader { late, .. }, later))) => {
                self.journals.get_mut().serving = Some(journal);

                Ok(Some(StoredFilter {
                    epoch,
                    filter,
                    late,
                    later,
                }))
            }
            Ok(None) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the folder belongs to this `hasher`. The first hasher is recorded if the folder has
    /// none.
    pub(super) fn is_of(&self, hasher: u64) -> Result<bool> {
        let path = self.folder.join("hasher");
        let own = format!("{hasher:016x}\n");

        match fs::read_to_string(&path) {
            Ok(known) => Ok(known == own),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.replace(&path, own.as_bytes()).map(|()| true)
            }
            Err(error) => Err(failed("build", &path, error)),
        }
    }

    /// Returns the highest epoch for which there are files.
    pub(super) fn last_epoch(&self) -> u64 {
        let epochs = fs::read_dir(&self.folder)
            .into_iter()
            .flatten()
            .filter_map(|entry| {
                let name = entry.ok()?.file_name().into_string().ok()?;
                name.split_once('.')?.0.parse().ok()
            });
        epochs.max().unwrap_or(0)
    }

    /// Creates the journal of a new epoch, with room for `late` keys.
    pub(super) fn begin(&self, epoch: u64, late: u64) -> Result<()> {
        let path = self.path(epoch, "journal");
        let journal = Journal::create(
            &path,
            JournalHeader {
                epoch,
                late,
                ..self.name
            },
        )
        .map_err(|error| failed("rebuild", &path, error))?;

        self.journals.lock().next = Some(journal);
        Ok(())
    }

    /// Stores a filter, and makes its epoch the valid one.
    pub(super) fn commit(&self, epoch: u64, filter: &[u8]) -> Result<()> {
        self.replace(&self.path(epoch, "filter"), filter)?;
        self.replace(&self.folder.join("current"), format!("{epoch}\n").as_bytes())
    }

    /// Returns the folder.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Removes the files of all epochs except `kept`.
    pub(super) fn sweep(&self, kept: u64) {
        for entry in fs::read_dir(&self.folder).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let epoch: Option<u64> = name
                .to_str()
                .and_then(|name| name.split_once('.'))
                .and_then(|(epoch, _)| epoch.parse().ok());

            if epoch.is_some_and(|epoch| epoch != kept) {
                // A file that cannot be removed is tried again next time.
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Removes the files of an epoch whose build was abandoned.
    pub(super) fn abandon(&self, epoch: u64) {
        self.journals.lock().next = None;
        for end in ["journal", "filter"] {
            let _ = fs::remove_file(self.path(epoch, end));
        }
    }

    /// Marks a clean shutdown.
    pub(super) fn close(&self) -> Result<()> {
        let mut journals = self.journals.lock();
        journals.next = None;

        journals.serving.take().map_or(Ok(()), |mut journal| {
            journal
                .close()
                .map_err(|error| failed("close", &self.folder, error))
        })
    }

    fn path(&self, epoch: u64, end: &str) -> PathBuf {
        self.folder.join(format!("{epoch}.{end}"))
    }

    /// Writes a file atomically.
    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let write = || {
            let new = path.with_extension("new");
            let mut file = File::create(&new)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&new, path)?;
            File::open(&self.folder)?.sync_all()
        };

        write().map_err(|error| failed("rebuild", path, error))
    }
}

pub(super) fn failed(op: &'static str, path: &Path, error: io::Error) -> Error {
    Error::new(ErrorKind::Unavailable, "memory", op, path.display().to_string()).with_source(error)
}

/// Identifies the current boot of the system; 0 if that is unknown.
fn boot() -> u64 {
    fs::read("/proc/sys/kernel/random/boot_id").map_or(0, |boot| xxhash_rust::xxh3::xxh3_64(&boot))
}
