//! `--backend disk`, and the directory in which a run stores its data.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use crate::interrupt;

/// The hidden switch that `--backend disk` is rewritten to.
pub(crate) const SWITCH: &str = "--backend-disk";

// Other commands may have their own meaning for `disk`, such as a relative path, so they have to opt in.
/// Makes a command accept `--backend disk`. Flatten it into arguments that have a field `url`.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct DiskArgs {
    #[arg(long, hide = true, conflicts_with = "url")]
    backend_disk: bool,
}

impl DiskArgs {
    /// With `--backend disk`, sets `path` to a temporary directory unless it has a value. Keep the result until
    /// the run has ended. From now on, Ctrl-C ends the run instead of the process.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory cannot be created.
    pub fn create_directory(self, path: &mut Option<PathBuf>) -> io::Result<Option<StateDirectory>> {
        if !self.backend_disk || path.is_some() {
            return Ok(None);
        }

        interrupt::listen();
        let directory = StateDirectory::new(None)?;
        *path = Some(directory.path().to_owned());
        Ok(Some(directory))
    }
}

/// The directory in which a run stores its data. A temporary one is removed when this value is dropped, or when
/// a second Ctrl-C ends the process.
#[derive(Debug)]
pub struct StateDirectory {
    path: PathBuf,
    _temporary: Option<TempDir>,
}

impl StateDirectory {
    /// Creates `chosen` if it is missing, or a temporary directory if none is chosen.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory cannot be created.
    pub fn new(chosen: Option<&Path>) -> io::Result<Self> {
        let (path, _temporary) = if let Some(path) = chosen {
            fs::create_dir_all(path)?;
            (path.to_owned(), None)
        } else {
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
