//! Creates a directory and its database so that only their owner can read them. They may hold addresses and secrets.

#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::{
    fs::{self, DirBuilder, OpenOptions},
    io,
    path::Path,
    sync::{Mutex, PoisonError},
};

/// Creates `directory` if it is missing. Its missing parents get the usual mode, because they may hold other things.
pub(super) fn create_directory(directory: &Path) -> io::Result<()> {
    if let Some(parent) = directory.parent() {
        fs::create_dir_all(parent)?;
    }

    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    builder.mode(0o700);
    builder.recursive(true).create(directory)
}

/// Creates an empty database if `file` is missing. SQLite gives its journals the same mode.
pub(super) fn create_file(file: &Path) {
    // Closing a file releases all locks that the process has on it. So no other thread may go on to open the database
    // before this one has closed it.
    static CREATING: Mutex<()> = Mutex::new(());
    let _creating = CREATING.lock().unwrap_or_else(PoisonError::into_inner);

    let mut options = OpenOptions::new();
    #[cfg(unix)]
    options.mode(0o600);
    // Usually the file exists. SQLite reports any other problem when it opens the file.
    drop(options.write(true).create_new(true).open(file));
}
