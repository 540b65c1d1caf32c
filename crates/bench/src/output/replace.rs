//! Replaces the content of a file, so that a failed write leaves the previous content.
//!
//! The content goes to a temporary file beside the target, which is then renamed. The new file has the owner
//! and the mode of the old one, but not its ACL or extended attributes. Devices, pipes, files with hard
//! links, and files that cannot be renamed over are written in place.

use std::{
    fs::{self, File, Metadata},
    io::{self, ErrorKind, Write},
    path::{self, Path, PathBuf},
};

/// Linux follows up to 40 links in a path.
const MAX_LINKS: u32 = 40;

/// Writes `content` to `path`, whose directory must exist.
pub(super) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let Some(target) = final_target(path) else {
        return fs::write(path, content);
    };

    let previous = fs::metadata(&target).ok();
    if let Some(previous) = &previous {
        if !previous.is_file() || has_hard_links(previous) {
            return fs::write(path, content);
        }

        // A rename would also replace a file that is protected from writing.
        File::options().write(true).open(&target)?;
    }

    match write_and_rename(&target, previous.as_ref(), content) {
        Err(error) if may_be_writable_in_place(&error) => fs::write(path, content),
        result => result,
    }
}

/// The path to which symbolic links lead, where no file need exist yet. `None` if the links cannot be
/// followed, or lead to a descriptor such as `/dev/fd/3`, whose holder would not see a new file.
fn final_target(path: &Path) -> Option<PathBuf> {
    let mut target = path::absolute(path).ok()?;

    for _ in 0..=MAX_LINKS {
        let directory = fs::canonicalize(target.parent()?).ok()?;
        if directory.starts_with("/proc") || directory.starts_with("/dev/fd") {
            return None;
        }

        match fs::read_link(&target) {
            Ok(link) => target = directory.join(link),
            Err(_) => return Some(target),
        }
    }

    None
}

fn write_and_rename(target: &Path, previous: Option<&Metadata>, content: &[u8]) -> io::Result<()> {
    let directory = target.parent().ok_or(ErrorKind::InvalidInput)?;
    // A file that `tempfile` opens itself is private, whatever the umask is.
    let mut temporary = tempfile::Builder::new().make_in(directory, |path| {
        File::options().write(true).create_new(true).open(path)
    })?;

    let file = temporary.as_file_mut();
    if let Some(previous) = previous {
        #[cfg(unix)]
        {
            use std::os::unix::fs::{MetadataExt, fchown};
            fchown(&*file, Some(previous.uid()), Some(previous.gid()))?;
        }
        file.set_permissions(previous.permissions())?;
    }

    file.write_all(content)?;
    // Some file systems report a full disk only now.
    file.sync_all()?;

    temporary.persist(target)?;
    Ok(())
}

/// Whether the obstacle may be the directory, an owner or mode that cannot be set, or a file that is a mount
/// point. A full disk is none of these.
fn may_be_writable_in_place(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::ResourceBusy
            | ErrorKind::InvalidInput
            | ErrorKind::Unsupported
    )
}

#[cfg(unix)]
fn has_hard_links(metadata: &Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(metadata) > 1
}

#[cfg(not(unix))]
fn has_hard_links(_: &Metadata) -> bool {
    false
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::{
        fs::Permissions,
        os::{
            fd::AsRawFd,
            unix::fs::{FileTypeExt, PermissionsExt, symlink},
        },
        process::Command,
        thread,
    };

    use testkit::Scratch;

    use super::*;

    #[test]
    fn links_and_modes_are_kept() {
        let scratch = Scratch::new().unwrap();
        let [file, link, hard_link, plain] =
            ["file", "link", "hard-link", "plain"].map(|name| scratch.path().join(name));
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;

        symlink("file", &link).unwrap();
        replace(&link, b"first").unwrap();
        fs::write(&plain, "").unwrap();
        assert_eq!(mode(&file), mode(&plain));

        fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
        replace(&link, b"second").unwrap();
        assert!(link.is_symlink());
        assert_eq!(mode(&file), 0o640);
        assert_eq!(fs::read(&file).unwrap(), b"second");

        fs::hard_link(&file, &hard_link).unwrap();
        replace(&file, b"third").unwrap();
        assert_eq!(fs::read(&hard_link).unwrap(), b"third");
    }

    #[test]
    fn a_named_pipe_stays_one() {
        let scratch = Scratch::new().unwrap();
        let pipe = scratch.path().join("pipe");
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());

        let reader_path = pipe.clone();
        let reader = thread::spawn(move || fs::read(reader_path).unwrap());
        replace(&pipe, b"report").unwrap();

        assert!(fs::metadata(&pipe).unwrap().file_type().is_fifo());
        assert_eq!(reader.join().unwrap(), b"report");
    }

    #[test]
    fn the_holder_of_a_descriptor_gets_the_content() {
        let scratch = Scratch::new().unwrap();
        let file = File::create(scratch.path().join("file")).unwrap();
        let (reader, writer) = io::pipe().unwrap();

        for descriptor in [file.as_raw_fd(), writer.as_raw_fd()] {
            replace(Path::new(&format!("/dev/fd/{descriptor}")), b"report").unwrap();
        }

        drop(writer);
        assert_eq!(file.metadata().unwrap().len(), 6);
        assert_eq!(io::read_to_string(reader).unwrap(), "report");
    }

    #[test]
    fn a_file_is_written_in_a_directory_that_is_not_writable() {
        let scratch = Scratch::new().unwrap();
        let file = scratch.path().join("file");
        fs::write(&file, "earlier report").unwrap();

        fs::set_permissions(scratch.path(), Permissions::from_mode(0o500)).unwrap();
        let replaced = replace(&file, b"report");
        fs::set_permissions(scratch.path(), Permissions::from_mode(0o700)).unwrap();

        replaced.unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"report");
    }
}
