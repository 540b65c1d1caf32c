//! Writes a report to the terminal and to files.

use std::{
    fs::{self, File},
    io::{self, IsTerminal, Write},
    path::{self, Component, Path, PathBuf},
};

use clap::Args;

use crate::{BoxError, Report, Run, Screen, hgrm::write_hgrm, html};

mod replace;

/// The path that stands for standard output.
const STDOUT: &str = "-";

/// Where a report goes: flags that every binary has. The file `-` is standard output.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Report")]
pub struct Output {
    /// Write the report as JSON (its schema is crates/bench/report.schema.json). Here and for the other
    /// files, - is standard output, and the text report then goes to standard error
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write the report as one HTML page with plots
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Write the latencies as HdrHistogram's percentile text, in microseconds. They cover only the
    /// operations, not queued work that finishes later
    #[arg(long, value_name = "FILE")]
    pub hgrm: Option<PathBuf>,
}

impl Output {
    /// Whether a file was requested.
    #[must_use]
    pub const fn is_file(&self) -> bool {
        self.json.is_some() || self.report.is_some() || self.hgrm.is_some()
    }

    /// The requested files, each with its flag.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let flags = [
            ("--json", &self.json),
            ("--report", &self.report),
            ("--hgrm", &self.hgrm),
        ];
        flags
            .into_iter()
            .filter_map(|(flag, path)| Some((flag, path.as_deref()?)))
    }

    /// A warning for each file that cannot be written, so that the user learns of it before a long run.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (_, path) in self.files() {
            let is_new = fs::symlink_metadata(path).is_err();
            match check_writable(path) {
                // If the run fails, an empty file must not pass for its report.
                Ok(()) if is_new => drop(fs::remove_file(path)),
                Ok(()) => {}
                Err(error) => {
                    warnings.push(format!("warning: {} cannot be written: {error}", path.display()));
                }
            }
        }
        warnings
    }

    /// Checks that no two flags name the same file, also by different paths or through links. It creates
    /// nothing. [`RunArgs::check`](crate::RunArgs::check) includes this check.
    ///
    /// # Errors
    ///
    /// One line for the user, which names both flags.
    pub fn check(&self) -> Result<(), String> {
        for (index, (flag, path)) in self.files().enumerate() {
            let mut earlier = self.files().take(index);
            if let Some((other_flag, _)) = earlier.find(|(_, other)| is_same_file(path, other)) {
                let path = path.display();
                return Err(format!(
                    "{other_flag} and {flag}: two reports cannot both go to {path}"
                ));
            }
        }

        Ok(())
    }

    /// Prints `text`, such as the [`Report::short_text`], and writes the requested files.
    ///
    /// It is not an error if the reader closes the pipe early (`| head`).
    ///
    /// # Errors
    ///
    /// Returns the first error of printing or of writing a file; the latter names the file.
    pub fn write(&self, report: &Report, run: &Run, text: &str) -> Result<(), BoxError> {
        // Every output is attempted, so that the result is not lost if one of them fails.
        let mut results = vec![self.print(text).map_err(Into::into)];

        if let Some(path) = &self.json {
            results.push(write_with(path, |out| {
                Ok(serde_json::to_writer_pretty(out, report)?)
            }));
        }

        if let Some(path) = &self.report {
            results.push(write_file(path, &html::render(report)));
        }

        if let Some(path) = &self.hgrm {
            // Only an open loop has response times, which count from when an operation was due.
            let latency = run.records.response().unwrap_or_else(|| run.records.service());
            results.push(write_with(path, |out| write_hgrm(out, &latency, NANOS_PER_MICRO)));
        }

        results.into_iter().collect()
    }

    /// Prints text for people. It goes to standard error if one of the files is standard output, which then
    /// has only that file's content.
    ///
    /// # Errors
    ///
    /// As for [`print()`].
    pub fn print(&self, text: &str) -> io::Result<()> {
        if self.prints_to_stderr() {
            let _ = io::stderr().write_all(text.as_bytes());
            return Ok(());
        }

        print(text)
    }

    /// Describes the stream that [`print`](Self::print) writes to.
    #[must_use]
    pub fn screen(&self) -> Screen {
        Screen::detect(if self.prints_to_stderr() {
            io::stderr().is_terminal()
        } else {
            io::stdout().is_terminal()
        })
    }

    fn prints_to_stderr(&self) -> bool {
        self.files().any(|(_, path)| is_stdout(path))
    }
}

const NANOS_PER_MICRO: f64 = 1_000.0;

/// Prints to standard output. A closed pipe is not an error.
///
/// # Errors
///
/// Returns an error if standard output cannot be written for another reason.
pub fn print(text: &str) -> io::Result<()> {
    write_stream(io::stdout().lock(), text.as_bytes())
}

/// Prints an error message as one line on standard error. Ignores a closed standard error.
pub fn print_error(message: &str) {
    let _ = writeln!(io::stderr(), "{message}");
}

/// Prints a warning of a library, unless it is the same as the last one: a run opens several connections.
pub(crate) fn print_warning_once(warning: &str) {
    static LAST: parking_lot::Mutex<String> = parking_lot::Mutex::new(String::new());

    let mut last = LAST.lock();
    if *last != warning {
        print_error(&format!("warning: {warning}"));
        warning.clone_into(&mut last);
    }
}

/// Creates the file and its directory if they are missing. An existing file keeps its content.
///
/// # Errors
///
/// Returns an error if the file cannot be opened for writing.
pub fn check_writable(path: &Path) -> io::Result<()> {
    // Opening and closing a named pipe would tell its reader that the content has ended.
    let is_special = |metadata: fs::Metadata| !metadata.is_file() && !metadata.is_dir();
    if is_stdout(path) || is_stderr(path) || fs::metadata(path).is_ok_and(is_special) {
        return Ok(());
    }

    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }

    File::options().create(true).append(true).open(path)?;
    Ok(())
}

/// Replaces the content of a file, and creates it and its directory if they are missing. Standard output
/// and standard error are written where they stand, so that `/dev/stdout >> log` appends.
///
/// If the write fails, a regular file keeps its content, unless it cannot be replaced by a rename: it has hard
/// links, or its directory is not writable, for example.
///
/// # Errors
///
/// Returns an error if the file cannot be written; the error names the file.
pub fn write_file(path: &Path, content: &str) -> Result<(), BoxError> {
    write_with(path, |out| out.write_all(content.as_bytes()))
}

/// The variant of [`write_file`] whose content comes from `write`.
fn write_with(path: &Path, write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> Result<(), BoxError> {
    let mut content = Vec::new();
    write(&mut content)
        .and_then(|()| write_bytes(path, &content))
        .map_err(|error| format!("{}: {error}", path.display()).into())
}

fn write_bytes(path: &Path, content: &[u8]) -> io::Result<()> {
    if is_stdout(path) {
        return write_stream(io::stdout().lock(), content);
    }
    if is_stderr(path) {
        return write_stream(io::stderr().lock(), content);
    }

    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    replace::replace(path, content)
}

/// Writes to a standard stream, whose reader may leave early.
fn write_stream(mut stream: impl Write, content: &[u8]) -> io::Result<()> {
    match stream.write_all(content).and_then(|()| stream.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Whether `path` is `-`, or names the pipe or the file to which standard output is redirected. The name of a
/// device, such as a terminal, does not count.
#[must_use]
pub fn is_stdout(path: &Path) -> bool {
    path == Path::new(STDOUT) || is_target_of("/dev/stdout", path)
}

/// Whether `path` names the pipe or the file to which standard error is redirected. The name of a device, such
/// as a terminal, does not count.
#[must_use]
pub fn is_stderr(path: &Path) -> bool {
    is_target_of("/dev/stderr", path)
}

#[cfg_attr(not(unix), expect(unused_variables, reason = "streams have no path"))]
fn is_target_of(stream: &str, path: &Path) -> bool {
    #[cfg(unix)]
    if let (Ok(file), Ok(stream)) = (fs::metadata(path), fs::metadata(stream)) {
        use std::os::unix::fs::FileTypeExt;
        return !file.file_type().is_char_device() && is_same_inode(&file, &stream);
    }

    false
}

#[cfg(unix)]
fn is_same_inode(a: &fs::Metadata, b: &fs::Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

/// Whether both paths lead to one file, which need not exist yet. A device or a pipe may have two names, as a
/// terminal has in `/dev/stdout` and `/dev/stderr`: nothing is overwritten there.
#[must_use]
pub fn is_same_file(a: &Path, b: &Path) -> bool {
    /// Linux follows up to 40 links in each path. The limit ends the search in a cycle of links.
    const MAX_LINKS: u32 = 2 * 40;

    if [a, b].contains(&Path::new(STDOUT)) {
        return is_stdout(a) && is_stdout(b);
    }

    match (fs::metadata(a), fs::metadata(b)) {
        _ if a == b => true,
        (Ok(metadata), _) if !metadata.is_file() => false,
        // Hard links have only this in common.
        #[cfg(unix)]
        (Ok(a), Ok(b)) => is_same_inode(&a, &b),
        _ => {
            let mut links_left = MAX_LINKS;
            resolve(a, &mut links_left) == resolve(b, &mut links_left)
        }
    }
}

/// The absolute path without `.`, `..` and symbolic links. Unlike for [`fs::canonicalize`], the file, its
/// directories and the targets of links may be missing.
fn resolve(path: &Path, links_left: &mut u32) -> PathBuf {
    let absolute = path::absolute(path).unwrap_or_else(|_| path.to_owned());

    let mut resolved = PathBuf::new();
    for component in absolute.components() {
        if component == Component::ParentDir {
            resolved.pop();
            continue;
        }

        resolved.push(component);
        if *links_left > 0
            && let Ok(target) = fs::read_link(&resolved)
        {
            *links_left -= 1;
            resolved.pop();
            resolved = resolve(&resolved.join(target), links_left);
        }
    }

    resolved
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use testkit::Scratch;

    use super::*;

    #[test]
    fn a_named_pipe_is_not_opened_before_the_runs() {
        let scratch = Scratch::new().unwrap();
        let path = scratch.path().join("pipe");
        let created = std::process::Command::new("mkfifo").arg(&path).status();
        assert!(created.unwrap().success());

        // The pipe has no reader, so opening it would never return.
        check_writable(&path).unwrap();
        assert!(check_writable(scratch.path()).is_err());
    }

    #[test]
    fn only_a_file_that_cannot_be_written_gets_a_warning_and_none_is_changed() {
        let scratch = Scratch::new().unwrap();
        let (old, new) = (scratch.path().join("old"), scratch.path().join("new"));
        fs::write(&old, "earlier report").unwrap();

        let output = Output {
            json: Some(old.clone()),
            report: Some(new.clone()),
            hgrm: Some(old.join("below-a-file")),
        };
        let warnings = output.warnings();

        assert_matches!(&warnings[..], [only] if only.contains("below-a-file"),
            "{warnings:?}");
        assert_eq!(fs::read_to_string(old).unwrap(), "earlier report");
        assert!(!new.exists());
    }
}
