//! The directory in which a run stores its data.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use crate::interrupt;

/// The directory in which a run stores its data. A temporary one is removed when this value is dropped, or when
/// a second Ctrl-C ends the process.
#[derive(Debug)]
pub struct StateDirectory {
    path: PathBuf,
    _temporary: Option<TempDir>,
}

impl StateDirectory {
    /// Creates `chosen` if it is missing, or a temporary directory if none is chosen. With a temporary one,
    /// Ctrl-C ends the run instead of the process from now on.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory cannot be created.
    pub fn new(chosen: Option<&Path>) -> io::Result<Self> {
        let (path, _temporary) = if let Some(path) = chosen {
            fs::create_dir_all(path).map_err(|error| {
                let text = format!("the directory {} cannot be created: {error}", path.display());
                io::Error::new(error.kind(), text)
            })?;
            (path.to_owned(), None)
        } else {
            interrupt::listen();
            let temporary = TempDir::with_prefix("load-test-")?;
            interrupt::REMOVE_AT_EXIT.lock().push(temporary.path().to_owned());
            (temporary.path().to_owned(), Some(temporary))
        };
        Ok(Self { path, _temporary })
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}
