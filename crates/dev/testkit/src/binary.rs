//! Runs a binary of the workspace as a user does, and reads its output and its report.

use std::{
    env, fmt, fs, io,
    io::Read,
    ops::Deref,
    os::unix::process::CommandExt,
    process::{Child, Command, Output, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::Scratch;

/// Runs a binary as a user does: with flags as input, and an exit code, text and a report as output.
///
/// Flags are split at white space; text in `'single quotes'` is one flag, as in a shell. The methods panic if
/// the binary cannot be started.
#[derive(Clone, Copy, Debug)]
pub struct Binary {
    path: &'static str,
}

/// A running binary.
#[derive(Debug)]
pub struct Running {
    child: Child,
    /// The part of its standard error that was read already.
    stderr_start: Vec<u8>,
}

/// The result of a binary that has ended.
#[derive(Debug)]
pub struct Ended {
    /// The exit code; `None` if a signal ended the process.
    pub code: Option<i32>,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

/// The JSON report of a load test. It has lists of *facts* (named texts), *invariants* (checks that held or
/// not), *measures* (numbers), *ceilings* (the speed of the bare server) and *classes* (outcomes of
/// operations).
#[derive(Debug)]
pub struct Report(Value);

impl Binary {
    /// The binary at `path`, which is `env!("CARGO_BIN_EXE_..")`.
    #[must_use]
    pub const fn new(path: &'static str) -> Self {
        Self { path }
    }

    /// The command that runs the binary with `flags`. The binary reacts to Ctrl-C as in a terminal, even if
    /// the test runs as a background job of a shell, whose children ignore it.
    #[must_use]
    pub fn command(&self, flags: &str) -> Command {
        let mut command = Command::new(self.path);
        // After splitting at the quotes, the parts at odd positions are those between quotes.
        for (index, part) in flags.split('\'').enumerate() {
            let is_quoted = index % 2 == 1;
            if is_quoted {
                command.arg(part);
            } else {
                command.args(part.split_whitespace());
            }
        }

        // The `PG*` variables of a developer would lead to another server.
        for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PG")) {
            command.env_remove(name);
        }

        restore_default_sigint(&mut command);
        command
    }

    /// Runs the binary with `flags` until it ends.
    #[must_use]
    pub fn run(&self, flags: &str) -> Ended {
        Ended::from_output(self.unwrap_io(self.command(flags).output()))
    }

    /// Runs the binary with `flags`, and checks that it refuses them: with the exit code `code`, a single
    /// line that contains `reason`, and no other output.
    ///
    /// # Panics
    ///
    /// Panics if the binary does anything else.
    #[track_caller]
    pub fn refuses(&self, flags: &str, code: i32, reason: &str) {
        let ended = self.run(flags);
        assert_eq!(ended.code, Some(code), "{flags}: {}", ended.stderr);
        assert!(ended.stderr.contains(reason), "{flags}: {}", ended.stderr);
        assert_eq!(ended.stderr.lines().count(), 1, "{flags}: {}", ended.stderr);
        assert!(ended.stdout.is_empty(), "{flags}: {}", ended.stdout);
    }

    /// Runs the binary with `flags` and without progress output; returns its exit code, its report, and its
    /// standard error.
    ///
    /// # Panics
    ///
    /// Panics if the binary writes no report, or if a signal ends it.
    #[must_use]
    #[track_caller]
    pub fn report(&self, flags: &str) -> (i32, Report, String) {
        let scratch = self.unwrap_io(Scratch::new());
        let path = scratch.path().join("report.json");

        let output = self
            .command(flags)
            .arg("--quiet")
            .arg("--json")
            .arg(&path)
            .output();

        let Ended { code, stderr, .. } = Ended::from_output(self.unwrap_io(output));
        let json = fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?));
        match (code, json) {
            (Some(code), Ok(json)) => (code, Report(json), stderr),
            (code, json) => panic!("{flags}: {code:?}, {:?}: {stderr}", json.err()),
        }
    }

    /// Starts the binary with `flags`.
    #[must_use]
    pub fn start(&self, flags: &str) -> Running {
        let child = self
            .command(flags)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();

        Running {
            child: self.unwrap_io(child),
            stderr_start: Vec::new(),
        }
    }

    /// Unwraps `result`, or panics with the path of the binary.
    #[track_caller]
    fn unwrap_io<T>(&self, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| panic!("{}: {error}", self.path))
    }
}

/// Restores the default reaction to SIGINT, since a child inherits an ignored signal.
#[expect(
    unsafe_code,
    reason = "the standard library has no other way, and a shell may not undo it"
)]
fn restore_default_sigint(command: &mut Command) {
    // SAFETY: between fork and exec, only async-signal-safe functions may be called; `signal` is one.
    unsafe {
        command.pre_exec(|| match libc::signal(libc::SIGINT, libc::SIG_DFL) {
            libc::SIG_ERR => Err(io::Error::last_os_error()),
            _ => Ok(()),
        });
    }
}

impl Running {
    /// Waits for the first line on standard error, where a load test prints its progress. Returns early if
    /// the run ends without one.
    #[must_use]
    pub fn under_way(mut self) -> Self {
        let Some(stderr) = &mut self.child.stderr else {
            return self;
        };

        let mut byte = [0];
        // Read only up to the end of the line; `end` reads the rest.
        while self.stderr_start.last() != Some(&b'\n') && stderr.read_exact(&mut byte).is_ok() {
            self.stderr_start.extend(byte);
        }
        self
    }

    /// Sends SIGINT, as Ctrl-C does, and waits until the binary ends.
    ///
    /// # Panics
    ///
    /// Panics if the process cannot be signalled or waited for.
    #[must_use]
    #[track_caller]
    pub fn interrupt(self) -> Ended {
        if let Err(error) = kill_process(Pid::from_child(&self.child), Signal::INT) {
            panic!("{error}");
        }
        self.end()
    }

    /// Waits until the binary ends.
    ///
    /// # Panics
    ///
    /// Panics if the process cannot be waited for.
    #[must_use]
    #[track_caller]
    pub fn end(self) -> Ended {
        match self.child.wait_with_output() {
            Ok(output) => Ended::from_output(Output {
                stderr: [self.stderr_start, output.stderr].concat(),
                ..output
            }),
            Err(error) => panic!("{error}"),
        }
    }
}

impl Ended {
    fn from_output(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap_or_else(|error| panic!("{error}"));
        Self {
            code: output.status.code(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }
}

impl Report {
    /// The value of a fact.
    #[must_use]
    pub fn fact(&self, name: &str) -> Option<&str> {
        self.find_entry("facts", name)?["value"].as_str()
    }

    /// Whether an invariant held; `None` if the report does not list it.
    #[must_use]
    pub fn held(&self, invariant: &str) -> Option<bool> {
        self.find_entry("invariants", invariant)?["held"].as_bool()
    }

    /// The value of the measurement with this id.
    #[must_use]
    pub fn measure(&self, id: &str) -> Option<f64> {
        let measures = self.0["measures"].as_array()?;
        measures.iter().find(|measure| measure["id"] == id)?["value"].as_f64()
    }

    /// The names of the invariants, facts and ceilings that have no id.
    #[must_use]
    pub fn entries_without_id(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for list in ["invariants", "facts", "ceilings"] {
            for entry in self.0[list].as_array().into_iter().flatten() {
                if entry["id"].is_null() {
                    names.extend(entry["name"].as_str());
                }
            }
        }
        names
    }

    /// The number of operations in a class; 0 if the report does not list it.
    #[must_use]
    pub fn count(&self, class: &str) -> u64 {
        self.find_entry("classes", class)
            .and_then(|class| class["count"].as_u64())
            .unwrap_or(0)
    }

    /// The entry with this name in the top-level array `list`.
    fn find_entry(&self, list: &str, name: &str) -> Option<&Value> {
        self.0[list].as_array()?.iter().find(|item| item["name"] == name)
    }
}

impl Deref for Report {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.0
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
