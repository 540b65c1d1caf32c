//! Runs a recipe, and reads what it prints.

use std::{
    fs::{self, File},
    process::{Child, Command},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use testkit::{Binary, Scratch, eventually};

/// Only a hang takes this long, even on a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(90);

/// Runs a recipe that ends by itself, checks that it succeeded, and returns its lines.
pub(crate) fn run(program: &'static str, arguments: &str) -> Vec<String> {
    Process::start(program, arguments).finish()
}

/// A running recipe, which is killed when this is dropped.
pub(crate) struct Process {
    child: Child,
    scratch: Scratch,
}

impl Process {
    pub(crate) fn start(program: &'static str, arguments: &str) -> Self {
        Self::spawn(Binary::new(program).command(arguments))
    }

    pub(crate) fn spawn(mut command: Command) -> Self {
        let scratch = Scratch::new().expect("a directory");
        let output = File::create(scratch.path().join("output")).expect("a file");
        let log = File::create(scratch.path().join("log")).expect("a file");

        // The recipes call servers of the test, which a developer's proxy could not reach.
        let child = command
            .env("NO_PROXY", "127.0.0.1")
            .stdout(output)
            .stderr(log)
            .spawn()
            .expect("the recipe starts");
        Self { child, scratch }
    }

    /// Waits for a line that starts with `prefix`, and returns the rest of it.
    pub(crate) fn wait_for(&self, prefix: &str) -> String {
        let find = || {
            self.lines()
                .iter()
                .find_map(|line| line.strip_prefix(prefix).map(str::to_owned))
        };
        eventually(DEADLINE, prefix, || find().is_some());
        find().expect("the output only grows")
    }

    /// Waits until the standard error contains `text`.
    pub(crate) fn wait_for_log(&self, text: &str) {
        eventually(DEADLINE, text, || self.log().contains(text));
    }

    /// Sends `SIGTERM`, checks that the recipe exits successfully, and returns its lines.
    pub(crate) fn terminate(self) -> Vec<String> {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("the recipe runs");
        self.finish()
    }

    pub(crate) fn finish(mut self) -> Vec<String> {
        eventually(DEADLINE, "the recipe exits", || {
            matches!(self.child.try_wait(), Ok(Some(_)))
        });

        let status = self.child.wait().expect("an exit status");
        assert!(status.success(), "{status}: {:?}", self.lines());
        self.lines()
    }

    /// Leaves out a line that is still being written.
    pub(crate) fn lines(&self) -> Vec<String> {
        let output = fs::read_to_string(self.scratch.path().join("output")).expect("text");
        let (complete, _) = output.rsplit_once('\n').unwrap_or_default();
        complete.lines().map(str::to_owned).collect()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.scratch.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Process {
    #[allow(clippy::print_stderr, reason = "explains a failed test")]
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
        if thread::panicking() {
            eprint!("{}", self.log());
        }
    }
}
