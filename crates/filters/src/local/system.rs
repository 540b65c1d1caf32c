//! What a filter's directory needs of the operating system: a lock, syncs, and the id of the boot.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use backends::{Error, ErrorKind, Result};
#[cfg(unix)]
use rustix::fs::{FlockOperation, flock};

use super::files::io_error;

/// The exclusive lock on a directory. Dropping it releases the lock.
#[derive(Debug)]
pub(super) struct Lock(#[cfg_attr(windows, expect(dead_code, reason = "closing it releases the lock"))] File);

impl Lock {
    #[cfg(unix)]
    pub(super) fn acquire(directory: &Path) -> Result<Self> {
        let path = directory.join("lock");
        let file = File::create(&path).map_err(|error| io_error("open", &path, error))?;

        flock(&file, FlockOperation::NonBlockingLockExclusive)
            .map_err(|error| in_use(directory).with_source(error))?;
        Ok(Self(file))
    }

    #[cfg(windows)]
    pub(super) fn acquire(directory: &Path) -> Result<Self> {
        use std::os::windows::fs::OpenOptionsExt as _;

        const ERROR_SHARING_VIOLATION: i32 = 32;

        // A file that is opened without sharing cannot be opened a second time.
        let path = directory.join("lock");
        match File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .share_mode(0)
            .open(&path)
        {
            Ok(file) => Ok(Self(file)),
            Err(error) if error.raw_os_error() == Some(ERROR_SHARING_VIOLATION) => {
                Err(in_use(directory).with_source(error))
            }
            Err(error) => Err(io_error("open", &path, error)),
        }
    }
}

#[cfg(unix)]
impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that was just started also has it open until it
        // runs another program.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// Makes the names in `directory` survive a power cut. Windows cannot sync a directory.
pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    if cfg!(windows) {
        return Ok(());
    }
    File::open(directory)?.sync_all()
}

/// Writes `bytes` at `offset` of a file that is not otherwise read or written by its cursor.
pub(super) fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    #[cfg(unix)]
    return std::os::unix::fs::FileExt::write_all_at(file, bytes, offset);

    #[cfg(not(unix))]
    {
        let mut file = file;
        io::Seek::seek(&mut file, io::SeekFrom::Start(offset))?;
        io::Write::write_all(&mut file, bytes)
    }
}

/// Identifies the current boot of the system; 0 if that is unknown, as outside of Linux. A journal stores it,
/// because records that were not synced survive a process, but not a reboot.
pub(super) fn boot_id() -> u64 {
    fs::read("/proc/sys/kernel/random/boot_id").map_or(0, |boot_id| xxhash_rust::xxh3::xxh3_64(&boot_id))
}

fn in_use(directory: &Path) -> Error {
    let message = format!("another process uses the directory {}", directory.display());
    Error::new(ErrorKind::Conflict, "memory", "open", message)
}
