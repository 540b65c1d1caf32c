//! Temporary directories.

use std::{io, path::Path};

use tempfile::TempDir;

/// A temporary directory that no other process uses. It is removed with its contents when dropped.
///
/// ```
/// let scratch = launcher::Scratch::new()?;
/// std::fs::write(scratch.path().join("orders"), "7")?;
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct Scratch(TempDir);

impl Scratch {
    /// Creates an empty directory under [`std::env::temp_dir`].
    ///
    /// # Errors
    ///
    /// Returns an error if the directory cannot be created.
    pub fn new() -> io::Result<Self> {
        TempDir::with_prefix("launcher-").map(Self)
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}
