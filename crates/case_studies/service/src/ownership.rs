//! Storages that one process at a time owns.

#[cfg(feature = "lock")]
use std::{
    error::Error as _,
    fs::File,
    io::{self, Write},
    path::Path,
    time::Duration,
};
use std::{fs, process};

#[cfg(feature = "lock")]
use backends::{Error, ErrorKind, Result};
#[cfg(feature = "lock")]
use rustix::fs::{FlockOperation, flock};

/// The name of this process, as other processes see it: `process 4711 on web-1`.
pub fn this_process() -> String {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let place = if host.trim().is_empty() {
        String::new()
    } else {
        format!(" on {}", host.trim())
    };

    format!("process {}{place}", process::id())
}

/// Locks a file in a folder, and writes the name of this process into it. The system releases the lock when
/// the file is closed or the process dies. `what` is locked, such as `the notifications`.
///
/// # Errors
///
/// `Unavailable` if another process has the lock; see [`stand_by`].
#[cfg(feature = "lock")]
pub fn lock(folder: &Path, file: &str, what: &str) -> Result<File> {
    let path = folder.join(file);
    let taken = || {
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)?;

        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        file.set_len(0)?;
        file.write_all(this_process().as_bytes())?;
        Ok(file)
    };

    taken().map_err(|error: io::Error| {
        let message = if error.kind() == io::ErrorKind::WouldBlock {
            let holder = holder(folder, file)
                .map(|holder| format!(": {holder}"))
                .unwrap_or_default();
            format!("{what} in {} are with another process{holder}", folder.display())
        } else {
            format!("{} cannot be locked", path.display())
        };

        Error::new(ErrorKind::Unavailable, "disk", "open", message).with_source(error)
    })
}

/// The name of the process that has locked a file last.
#[cfg(feature = "lock")]
pub fn holder(folder: &Path, file: &str) -> Option<String> {
    fs::read_to_string(folder.join(file))
        .ok()
        .filter(|holder| !holder.is_empty())
}

/// Repeats `open` while it fails because another process has the [`lock`]. Calls `on_wait` before the first
/// pause.
///
/// # Errors
///
/// Returns the first error of `open` that has another cause than the lock.
#[cfg(feature = "lock")]
pub async fn stand_by<T, F: Future<Output = Result<T>>>(
    open: impl Fn() -> F,
    on_wait: impl FnOnce(),
) -> Result<T> {
    const PAUSE: Duration = Duration::from_millis(500);

    let is_locked = |error: &Error| {
        let source = error
            .source()
            .and_then(|source| source.downcast_ref::<io::Error>());
        source.is_some_and(|source| source.kind() == io::ErrorKind::WouldBlock)
    };

    let mut on_wait = Some(on_wait);
    loop {
        match open().await {
            Err(error) if is_locked(&error) => {}
            opened => return opened,
        }

        if let Some(on_wait) = on_wait.take() {
            on_wait();
        }
        tokio::time::sleep(PAUSE).await;
    }
}
