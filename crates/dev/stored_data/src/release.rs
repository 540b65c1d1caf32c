//! Finds, unpacks and creates the archives of releases.

use std::{
    env,
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};

/// The directory with the archives of the repository.
pub const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/releases");

/// The releases that must have an archive, oldest first. Any other archive counts as newer than all of these,
/// so a release has to be listed only when a kind of data begins or ends with it.
pub const COMMITS: [&str; 12] = [
    "760baa3",  // before 0.1.0
    "fb60be5",  // before 0.1.0
    "b49eeb1d", // 0.1.0
    "f462ecbf", // 0.1.1
    "fb6b33f9", // 0.1.2
    "fd2aaba8", // 0.1.3
    "dc2530bf", // 0.1.4
    "60832d5c", // 0.1.6
    "abf63b46", // 0.1.7
    "a1853131", // 0.1.12
    "de6869ea", // 0.2.0
    "20bfd517", // 0.3.0
];

/// Stands for the release after the last one in [`COMMITS`].
pub const NEXT: &str = "next";

/// The archives of these releases have only the formats that they added.
const PARTIAL: [&str; 2] = ["60832d5c", "abf63b46"];

const EXTENSION: &str = ".tar.gz";

/// The data of one release, unpacked.
#[derive(Clone, Debug)]
pub struct Release {
    /// The abbreviated commit, which is the name of the archive.
    pub commit: String,
    /// The directory with the data.
    pub directory: PathBuf,
}

impl Release {
    /// Unpacks each archive of the directory `archives` into a subdirectory of `target`. Returns the releases,
    /// oldest first.
    ///
    /// # Errors
    ///
    /// Returns an error that names the archive if one cannot be unpacked.
    pub fn unpack_all(archives: &Path, target: &Path) -> io::Result<Vec<Self>> {
        let mut releases = Vec::new();
        for entry in fs::read_dir(archives)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(commit) = name.strip_suffix(EXTENSION) else {
                continue;
            };

            let directory = target.join(commit);
            tar::Archive::new(GzDecoder::new(File::open(entry.path())?))
                .unpack(&directory)
                .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
            make_writable(&directory)?;
            releases.push(Self {
                commit: commit.to_owned(),
                directory,
            });
        }

        releases.sort_by_key(|release| (rank(&release.commit), release.commit.clone()));
        Ok(releases)
    }

    /// Returns the path that the archive of `commit` has in the directory `archives`.
    #[must_use]
    pub fn archive(archives: &Path, commit: &str) -> PathBuf {
        archives.join(format!("{commit}{EXTENSION}"))
    }

    /// Whether this release came before `commit`.
    ///
    /// # Panics
    ///
    /// Panics if `commit` is neither in [`COMMITS`] nor [`NEXT`].
    #[must_use]
    pub fn is_before(&self, commit: &str) -> bool {
        assert!(
            commit == NEXT || COMMITS.contains(&commit),
            "add {commit} to `COMMITS`"
        );
        rank(&self.commit) < rank(commit)
    }

    /// Whether the archive has the data of a format that came with the release `since`.
    #[must_use]
    pub fn has_format_of(&self, since: &str) -> bool {
        if PARTIAL.contains(&self.commit.as_str()) {
            self.commit == since
        } else {
            !self.is_before(since)
        }
    }
}

/// Returns the directory with the archives: [`ARCHIVES`], unless `STORED_DATA_ARCHIVES` names another.
#[must_use]
pub fn archives() -> PathBuf {
    env::var_os("STORED_DATA_ARCHIVES").map_or_else(|| ARCHIVES.into(), PathBuf::from)
}

/// Creates `archive` with the content of `directory`.
///
/// # Errors
///
/// Returns [`io::ErrorKind::AlreadyExists`] instead of replacing an archive.
pub fn pack(directory: &Path, archive: &Path) -> io::Result<()> {
    let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
    // Leaves out the owners and times of the files.
    builder.mode(tar::HeaderMode::Deterministic);
    builder.append_dir_all("", directory)?;
    let bytes = builder.into_inner()?.finish()?;

    File::create_new(archive)?.write_all(&bytes)
}

/// Copies a directory with everything below it, for a test that changes the data.
///
/// # Errors
///
/// Returns the first error of the file system.
pub fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// The archives up to 0.1.12 have read-only files and directories, which only root could change or remove.
fn make_writable(path: &Path) -> io::Result<()> {
    const OWNER_MAY_WRITE: u32 = 0o200;

    let metadata = fs::metadata(path)?;
    let mode = metadata.permissions().mode() | OWNER_MAY_WRITE;
    fs::set_permissions(path, Permissions::from_mode(mode))?;

    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            make_writable(&entry?.path())?;
        }
    }
    Ok(())
}

fn rank(commit: &str) -> usize {
    let position = COMMITS.iter().position(|listed| *listed == commit);
    position.unwrap_or(COMMITS.len())
}

#[cfg(test)]
mod tests {
    use testkit::Scratch;

    use super::*;

    #[test]
    fn no_archive_is_missing() {
        for commit in COMMITS {
            assert!(
                Release::archive(Path::new(ARCHIVES), commit).is_file(),
                "{commit}"
            );
        }
    }

    /// This also fails for root, who could write anyway.
    #[test]
    fn unpacked_data_are_writable() {
        let scratch = Scratch::new().unwrap();
        Release::unpack_all(Path::new(ARCHIVES), scratch.path()).unwrap();

        for path in ["760baa3/cache-filter", "760baa3/frames/position"] {
            let metadata = fs::metadata(scratch.path().join(path)).unwrap();
            assert!(!metadata.permissions().readonly(), "{path}");
        }
    }

    #[test]
    fn a_release_has_the_formats_of_its_predecessors_unless_its_archive_is_partial() {
        let has = |commit: &str, since| {
            let release = Release {
                commit: commit.to_owned(),
                directory: PathBuf::new(),
            };
            release.has_format_of(since)
        };

        assert!(has("b49eeb1d", "760baa3") && has("b49eeb1d", "b49eeb1d"));
        assert!(!has("b49eeb1d", "f462ecbf"));
        assert!(has("60832d5c", "60832d5c") && !has("60832d5c", "760baa3"));
        assert!(has("0123abcd", "a1853131"), "an unlisted release is the newest");
        assert!(has("0123abcd", NEXT) && !has("a1853131", NEXT));
    }

    #[test]
    fn an_archive_is_never_replaced() {
        let scratch = Scratch::new().unwrap();
        let [data, unpacked] = ["data", "unpacked"].map(|name| scratch.path().join(name));
        let archive = Release::archive(scratch.path(), "0123abcd");

        fs::create_dir(&data).unwrap();
        fs::write(data.join("file"), "first").unwrap();
        pack(&data, &archive).unwrap();

        fs::write(data.join("file"), "second").unwrap();
        let error = pack(&data, &archive).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);

        let releases = Release::unpack_all(scratch.path(), &unpacked).unwrap();
        assert_eq!(fs::read(releases[0].directory.join("file")).unwrap(), b"first");
    }
}
