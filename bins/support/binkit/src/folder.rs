//! Directories for the data of runs.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    path::Path,
};

use anyhow::Context;
use bench::{Durability, Survives};

/// Locks a directory until the result is dropped, and creates it if it is missing. Waits while another run
/// uses the directory.
pub(crate) fn take(directory: &Path) -> anyhow::Result<File> {
    fs::create_dir_all(directory)
        .with_context(|| format!("the directory {} cannot be created", directory.display()))?;
    lock(directory).with_context(|| format!("the directory {} cannot be locked", directory.display()))
}

/// What the writes of a store in `directory` survive. Every store waits for the disk, unless there is none.
#[must_use]
pub fn durability(directory: &Path) -> Durability {
    if is_in_memory(directory) {
        Durability::new(Survives::ProcessExit, "the directory is in memory (tmpfs)")
    } else {
        Durability::new(Survives::PowerCut, "fsync before each reply")
    }
}

#[cfg(target_os = "linux")]
fn is_in_memory(directory: &Path) -> bool {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

    rustix::fs::statfs(directory).is_ok_and(|file_system| file_system.f_type == TMPFS_MAGIC)
}

#[cfg(not(target_os = "linux"))]
fn is_in_memory(_directory: &Path) -> bool {
    false
}

fn lock(directory: &Path) -> io::Result<File> {
    let file = File::create(directory.join("run.lock"))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            let _ = writeln!(io::stderr(), "waiting for another run in {}", directory.display());
            // A signal with a handler interrupts the wait.
            while let Err(error) = file.lock() {
                if error.kind() != io::ErrorKind::Interrupted {
                    return Err(error);
                }
            }
        }
        result => result?,
    }

    Ok(file)
}
