use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU64, Ordering},
};

use clap::Args;

/// The flags of measurements on disk.
#[derive(Args, Debug)]
pub struct OnDisk {
    /// Number of rounds; the median counts
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    pub rounds: u64,
    /// Directory for the files, which must be on a disk [default: the directory for temporary files]
    #[arg(long, value_name = "DIRECTORY")]
    folder: Option<PathBuf>,
}

impl OnDisk {
    /// Creates a temporary directory for one measurement.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    pub fn scratch(&self) -> io::Result<Scratch> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let name = format!(
            "event-peers-{}-{}",
            process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        );
        let folder = self.folder.clone().unwrap_or_else(env::temp_dir).join(name);
        fs::create_dir_all(&folder)?;
        Ok(Scratch(folder))
    }
}

/// A temporary directory, which is deleted on drop.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, only temporary files are left.
        let _ = fs::remove_dir_all(&self.0);
    }
}
