//! The directory in which a run stores its state.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

/// A directory chosen by the user, or a temporary one that is removed at the end.
#[derive(Debug)]
pub(crate) struct StateDirectory {
    path: PathBuf,
    is_temporary: bool,
}

impl StateDirectory {
    /// Creates `chosen` if it is missing, or a temporary directory if none is chosen.
    pub(crate) fn new(chosen: Option<&Path>) -> io::Result<Self> {
        let is_temporary = chosen.is_none();
        let path = match chosen {
            Some(path) => path.to_owned(),
            None => env::temp_dir().join(format!("hinted-handoff-{}", std::process::id())),
        };

        if is_temporary && path.exists() {
            // It was left by a killed process with the same process id.
            fs::remove_dir_all(&path)?;
        }

        fs::create_dir_all(&path)?;
        Ok(Self { path, is_temporary })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for StateDirectory {
    fn drop(&mut self) {
        if self.is_temporary {
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}
