//! The folder in which a run stores its state.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

/// A folder chosen by the user, or a temporary one that is removed at the end.
#[derive(Debug)]
pub(crate) struct Folder {
    path: PathBuf,
    is_ours: bool,
}

impl Folder {
    pub(crate) fn new(named: Option<&Path>) -> io::Result<Self> {
        let (path, is_ours) = match named {
            Some(path) => (path.to_owned(), false),
            None => (
                env::temp_dir().join(format!("hinted-handoff-{}", std::process::id())),
                true,
            ),
        };

        if is_ours && path.exists() {
            // It was left by a killed process with the same process id.
            fs::remove_dir_all(&path)?;
        }

        fs::create_dir_all(&path)?;
        Ok(Self { path, is_ours })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if self.is_ours {
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}
