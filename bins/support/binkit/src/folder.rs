//! Directories for the data of runs.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

use anyhow::Context;
use rustix::{
    fs::{FlockOperation, flock},
    io::{Errno, retry_on_intr},
};

/// Locks a directory until the result is dropped, and creates it if it is missing. Waits while another run
/// uses the directory, since each run would mistake the orders and rows of the other for its own.
///
/// # Errors
///
/// Returns an error if the directory cannot be created or locked.
pub fn take(directory: &Path) -> anyhow::Result<File> {
    fs::create_dir_all(directory)
        .with_context(|| format!("the directory {} cannot be created", directory.display()))?;
    lock(directory).with_context(|| format!("the directory {} cannot be locked", directory.display()))
}

fn lock(directory: &Path) -> io::Result<File> {
    let file = File::create(directory.join("run.lock"))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => {
            let _ = writeln!(io::stderr(), "waiting for another run in {}", directory.display());
            retry_on_intr(|| flock(&file, FlockOperation::LockExclusive))?;
        }
        result => result?,
    }

    Ok(file)
}
