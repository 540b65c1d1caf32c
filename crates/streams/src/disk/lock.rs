//! A lock for each stream in a directory: a stream belongs to one process at a time.
//!
//! The lock has two jobs:
//!
//! - Between processes, it is an exclusive `flock` on the file `streams-NAME.lock`. The file contains the id
//!   of the process that holds it, for the error message of another one.
//! - Within a process, all calls that open the stream share one `Lock`. It remembers the state of the open
//!   stream (`Inner`: the next position and the groups), so that they share that state too.
//!
//! To open a stream, a caller takes the lock with `take`, and asks `open_stream` for an existing state. If
//! there is none, it loads one, and registers it with `register`.

use std::{
    collections::HashMap,
    fs::{self, File, OpenOptions, TryLockError},
    io::Write as _,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use backends::{__private::excerpt, Error, ErrorKind, Result};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{BACKEND, Inner};

/// The right to use a stream. The operating system releases it when the process ends.
pub(super) struct Lock {
    /// The file on which the `flock` is held.
    file: File,
    /// The state of the stream, while this process has it open. It is weak, because that state owns this
    /// lock.
    open_stream: Mutex<Weak<Inner>>,
}

/// The outcome of one attempt to take the lock.
enum LockAttempt {
    Taken(Arc<Lock>),
    /// Another process holds it. `process_id` is the content of the file.
    Held {
        process_id: String,
    },
}

/// The locks that this process holds, by the path of their file. A second `flock` on the same file would
/// conflict with the first. `None` until the first use.
static PROCESS_LOCKS: Mutex<Option<HashMap<PathBuf, Weak<Lock>>>> = Mutex::new(None);

/// How long to wait for another process to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The file on which the lock of a stream is held. It stays when the lock is released.
pub(super) fn path(directory: &Path, stream: &str) -> PathBuf {
    directory.join(format!("streams-{stream}.lock"))
}

/// The streams that have a file in the directory. One that cannot be read counts as empty.
#[cfg(feature = "jobs")]
pub(super) fn streams(directory: &Path) -> impl Iterator<Item = String> {
    fs::read_dir(directory).into_iter().flatten().filter_map(|file| {
        let name = file.ok()?.file_name().into_string().ok()?;
        Some(name.strip_prefix("streams-")?.strip_suffix(".lock")?.to_owned())
    })
}

impl Lock {
    /// Waits until no other process uses the stream.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](backends::ErrorKind::Unavailable) if another process keeps the stream,
    /// [`Config`](backends::ErrorKind::Config) if the directory cannot be written.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(super) async fn take(directory: &Path, stream: &str) -> Result<Arc<Self>> {
        let config_error = |text: String| Error::new(ErrorKind::Config, BACKEND, "open", text);
        let directory = directory.canonicalize().map_err(|error| {
            config_error(format!(
                "the directory {} cannot be read: {error}",
                directory.display()
            ))
            .with_source(error)
        })?;
        let path = path(&directory, stream);
        let deadline = Instant::now() + LOCK_TIMEOUT;

        loop {
            let taken = Self::try_take(&path).map_err(|error| {
                config_error(format!("{} cannot be written: {error}", path.display())).with_source(error)
            })?;

            match taken {
                LockAttempt::Taken(lock) => return Ok(lock),
                LockAttempt::Held { .. } if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                LockAttempt::Held { process_id } => {
                    let text = format!(
                        "the stream {} in {} is locked by the process {process_id}",
                        excerpt(stream),
                        directory.display()
                    );
                    return Err(Error::new(ErrorKind::Unavailable, BACKEND, "open", text));
                }
            }
        }
    }

    /// Tries once to take the lock, or returns the one that this process already holds.
    fn try_take(path: &Path) -> std::io::Result<LockAttempt> {
        let mut locks = PROCESS_LOCKS.lock();
        let locks = locks.get_or_insert_default();
        if let Some(lock) = locks.get(path).and_then(Weak::upgrade) {
            return Ok(LockAttempt::Taken(lock));
        }

        // Do not truncate yet: the file may hold the id of another process that has the lock.
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;

        // Only `WouldBlock` means that another process has the lock. Other errors come from file systems
        // without locks, where the stream is used unlocked.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            let process_id = fs::read_to_string(path)?;
            return Ok(LockAttempt::Held { process_id });
        }

        // Write the id of this process. That may fail on a full disk, and the lock holds anyway.
        let _ = file
            .set_len(0)
            .and_then(|()| file.write_all(std::process::id().to_string().as_bytes()));
        let lock = Arc::new(Self {
            file,
            open_stream: Mutex::default(),
        });

        locks.retain(|_, lock| lock.strong_count() > 0);
        locks.insert(path.to_owned(), Arc::downgrade(&lock));
        Ok(LockAttempt::Taken(lock))
    }

    /// Returns the state of the stream if this process has it open. Returns `None` if the stream or its disk
    /// was closed, so that the caller opens it anew.
    pub(super) async fn open_stream(&self) -> Option<Arc<Inner>> {
        let shared = self.open_stream.lock().upgrade()?;
        // The health check only serves to find out whether the disk was closed.
        let is_closed = shared.is_closed() || is_disk_closed(&shared.disk.health().await);
        (!is_closed).then_some(shared)
    }

    /// Registers `new` as the state of the stream, and returns it. If a concurrent call has registered a
    /// state first, returns that one instead.
    pub(super) async fn register(&self, new: Arc<Inner>) -> Arc<Inner> {
        // This is a compare-and-swap. The mutex cannot be held across the `await`, so the loop stores `new`
        // only if the registered state is still the one from before the check.
        loop {
            let before = Weak::clone(&self.open_stream.lock());
            if let Some(other) = self.open_stream().await {
                return other;
            }

            let mut registered = self.open_stream.lock();
            if Weak::ptr_eq(&before, &registered) {
                *registered = Arc::downgrade(&new);
                return new;
            }
        }
    }
}

/// Whether a health check has failed because the disk was closed.
fn is_disk_closed(health: &Result<()>) -> bool {
    health
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::Closed)
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process inherits it until it executes another program.
        let _ = self.file.unlock();
    }
}
