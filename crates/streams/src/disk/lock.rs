//! A lock for each stream in a directory: a stream belongs to one process at a time.

use std::{
    collections::HashMap,
    fs::{self, File, OpenOptions},
    io::Write as _,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};
use tokio::time::{Instant, sleep};

use super::{BACKEND, Inner};

/// The right to use a stream. The operating system releases it when the process ends.
pub(super) struct Lock {
    file: File,
    /// The handle that this process has already opened, which further ones share.
    opened: Mutex<Weak<Inner>>,
}

/// The locks of this process, which may open a stream several times.
static PROCESS_LOCKS: Mutex<Option<HashMap<PathBuf, Weak<Lock>>>> = Mutex::new(None);

/// How long another process may take to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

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
        let failed = |text: String| Error::new(ErrorKind::Config, BACKEND, "open", text);
        let directory = directory.canonicalize().map_err(|error| {
            failed(format!(
                "the directory {} cannot be read: {error}",
                directory.display()
            ))
            .with_source(error)
        })?;
        let path = directory.join(format!("streams-{stream}.lock"));
        let deadline = Instant::now() + LOCK_TIMEOUT;

        loop {
            let taken = Self::try_take(&path).map_err(|error| {
                failed(format!("{} cannot be written: {error}", path.display())).with_source(error)
            })?;

            match taken {
                Ok(lock) => return Ok(lock),
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(owner) => {
                    let text = format!(
                        "the stream {stream} in {} belongs to the process {owner}",
                        directory.display()
                    );
                    return Err(Error::new(ErrorKind::Unavailable, BACKEND, "open", text));
                }
            }
        }
    }

    /// The lock, or the id of the process that holds it.
    fn try_take(path: &Path) -> std::io::Result<Result<Arc<Self>, String>> {
        let mut locks = PROCESS_LOCKS.lock();
        let locks = locks.get_or_insert_default();
        if let Some(lock) = locks.get(path).and_then(Weak::upgrade) {
            return Ok(Ok(lock));
        }

        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;

        // Some file systems do not support locks. Their errors are ignored.
        if flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) {
            return Ok(Err(fs::read_to_string(path)?));
        }

        // On a full disk, the lock holds without the process id.
        let _ = file
            .set_len(0)
            .and_then(|()| file.write_all(std::process::id().to_string().as_bytes()));
        let lock = Arc::new(Self {
            file,
            opened: Mutex::default(),
        });

        locks.retain(|_, lock| lock.strong_count() > 0);
        locks.insert(path.to_owned(), Arc::downgrade(&lock));
        Ok(Ok(lock))
    }

    /// The handle that this process has, unless it was closed.
    pub(super) async fn opened(&self) -> Option<Arc<Inner>> {
        let shared = self.opened.lock().upgrade()?;
        let is_closed = shared.is_closed() || is_closed(&shared.disk.health().await);
        (!is_closed).then_some(shared)
    }

    /// Keeps `new` for later calls, unless another call was faster: then its handle is returned.
    pub(super) async fn keep(&self, new: Arc<Inner>) -> Arc<Inner> {
        loop {
            let before = Weak::clone(&self.opened.lock());
            if let Some(other) = self.opened().await {
                return other;
            }

            let mut opened = self.opened.lock();
            if Weak::ptr_eq(&before, &opened) {
                *opened = Arc::downgrade(&new);
                return new;
            }
        }
    }
}

fn is_closed(health: &Result<()>) -> bool {
    health
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::Closed)
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process inherits it until it executes another program.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}
