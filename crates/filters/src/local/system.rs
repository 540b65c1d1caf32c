//! What a filter's directory needs of the operating system: a lock, syncs, and the id of the boot.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use backends::{Error, ErrorKind, Result};

use super::files::io_error;

/// The exclusive lock on a directory. Dropping it releases the lock.
#[derive(Debug)]
pub(super) struct Lock(File);

impl Lock {
    pub(super) fn acquire(directory: &Path) -> Result<Self> {
        let path = directory.join("lock");
        let file = File::create(&path).map_err(|error| io_error("open", &path, error))?;

        file.try_lock()
            .map_err(|error| in_use(directory).with_source(io::Error::from(error)))?;
        Ok(Self(file))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that was just started also has it open until it
        // runs another program.
        let _ = self.0.unlock();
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
