//! Lets one process at a time own the data in a directory. The others *stand by*: they wait for its lock, and
//! take over when it ends.

use std::{error::Error as StdError, fs, io, iter, process, sync::Arc};
#[cfg(feature = "lock")]
use std::{fs::File, io::Write, path::Path};

use backends::{__private::in_memory, Backend, Error, ErrorKind, Result};

/// The time between two attempts to get data that another process has locked.
#[cfg(any(feature = "lock", feature = "server"))]
pub(crate) const STANDBY_RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(500);

/// The name of this process, as other processes see it: `process 4711 on web-1`.
pub fn this_process() -> String {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match host.trim() {
        "" => format!("process {}", process::id()),
        host => format!("process {} on {host}", process::id()),
    }
}

/// Remembers the name under which `backend` has opened the data in its directory. A directory has only one set of
/// `what`, such as `links`, so a second name would share it with the first.
///
/// Cancel safe.
///
/// # Errors
///
/// [`Config`](ErrorKind::Config) if this `backend`, or a clone of it, has opened `what` under another name.
pub async fn claim_name(backend: &Backend, what: &str, name: &str) -> Result<()> {
    #[derive(Clone)]
    struct FirstName(Arc<str>);

    let FirstName(first) = in_memory(backend, what, async |_| Ok(()), || Ok(FirstName(name.into()))).await?;
    if *first == *name {
        return Ok(());
    }

    let message = format!(
        "a directory has only one set of {what}, which is open as {first:?}; give {name:?} a directory of its own, or \
         use a server"
    );
    Err(Error::new(ErrorKind::Config, "disk", "open", message))
}

/// Whether an error, or one of its causes, says that another process has locked a file.
pub fn is_locked(error: &(dyn StdError + 'static)) -> bool {
    iter::successors(Some(error), |&error| error.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::WouldBlock)
}

/// Locks a file in a directory, and writes the name of this process into it. The system releases the lock
/// when the file is closed or the process dies. `what` names the data in errors, such as `the notifications`.
///
/// # Errors
///
/// [`Unavailable`](ErrorKind::Unavailable) if another process has the lock; see [`stand_by`].
#[cfg(feature = "lock")]
pub fn lock(directory: &Path, file: &str, what: &str) -> Result<File> {
    let path = directory.join(file);

    try_lock(&path).map_err(|error| {
        let message = if error.kind() == io::ErrorKind::WouldBlock {
            let holder = holder(directory, file)
                .map(|holder| format!(": {holder}"))
                .unwrap_or_default();
            format!(
                "cannot take the lock, because {what} in {} are with another process{holder}",
                directory.display()
            )
        } else {
            format!("{} cannot be locked", path.display())
        };

        Error::new(ErrorKind::Unavailable, "disk", "open", message).with_source(error)
    })
}

#[cfg(feature = "lock")]
fn try_lock(path: &Path) -> io::Result<File> {
    // The file is not truncated yet: if another process has the lock, its name has to stay there.
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.try_lock()?;

    file.set_len(0)?;
    file.write_all(this_process().as_bytes())?;
    Ok(file)
}

/// The name of the process that has locked a file last.
#[cfg(feature = "lock")]
pub fn holder(directory: &Path, file: &str) -> Option<String> {
    fs::read_to_string(directory.join(file))
        .ok()
        .filter(|holder| !holder.is_empty())
}

/// Repeats `open` while it fails because another process has the [`lock`]. Calls `on_wait` before the first
/// pause.
///
/// Cancel safe if `open` is.
///
/// # Errors
///
/// Returns the first error of `open` that has another cause than the lock.
#[cfg(feature = "lock")]
pub async fn stand_by<T, F: Future<Output = Result<T>>>(
    open: impl Fn() -> F,
    on_wait: impl FnOnce(),
) -> Result<T> {
    let mut on_wait = Some(on_wait);
    loop {
        match open().await {
            Err(error) if is_locked(&error) => {}
            result => return result,
        }

        if let Some(on_wait) = on_wait.take() {
            on_wait();
        }
        tokio::time::sleep(STANDBY_RETRY_DELAY).await;
    }
}
