//! Runs other subcommands of `patterns` as child processes, for `patterns demo` and `patterns compare`.
//!
//! A process for each run gives that run its own figures for memory and CPU time. A child has its own process
//! group, so Ctrl-C in the terminal reaches only the parent. The parent passes it on once, and the child has
//! time to remove its data from servers.

use std::{
    cell::Cell,
    env,
    ffi::OsStr,
    fs::{self, File},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, bail};
use bench::Report;
use launcher::Scratch;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::signal::unix::{SignalKind, signal};

/// How often the parent checks whether a child has ended.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An interrupted child is killed after this many polls: 10 s.
const POLLS_BEFORE_KILL: u32 = 500;

/// Starts children, one at a time, and listens for signals meanwhile.
pub(crate) struct Runner {
    executable: PathBuf,
    /// Holds the report and the standard error of the last child. It is removed with the runner.
    directory: Scratch,
    /// The number of signals that have asked this process to end.
    signals: Arc<AtomicU32>,
    last_pid: Cell<Option<u32>>,
}

impl Runner {
    pub(crate) fn new() -> anyhow::Result<Self> {
        // Listen first, so that no signal can leave the directory behind.
        let signals = count_signals()?;

        Ok(Self {
            executable: env::current_exe().context("the path of this executable is unknown")?,
            directory: Scratch::new().context("a temporary directory cannot be created")?,
            signals,
            last_pid: Cell::new(None),
        })
    }

    /// A temporary directory, for data that children share.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Whether this process has received Ctrl-C, `SIGTERM` or `SIGHUP`.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.signals.load(Ordering::Relaxed) > 0
    }

    /// Whether a second signal has asked this process to end without cleaning up.
    pub(crate) fn is_interrupted_twice(&self) -> bool {
        self.signals.load(Ordering::Relaxed) > 1
    }

    /// The process id of the last load test.
    pub(crate) fn last_pid(&self) -> Option<u32> {
        self.last_pid.get()
    }

    /// The command `patterns ARGUMENTS`. A URL that may have a password is passed in a variable, which the list
    /// of processes does not show.
    pub(crate) fn command(&self, arguments: &[impl AsRef<OsStr>]) -> Command {
        let mut command = Command::new(&self.executable);
        command.stdin(Stdio::null()).process_group(0);
        // A child that is killed cannot remove its temporary files.
        command.env("TMPDIR", self.directory());

        let mut previous = OsStr::new("");
        for (index, argument) in arguments.iter().map(AsRef::as_ref).enumerate() {
            let text = argument.to_string_lossy();
            let has_password = text.contains("://") && (text.contains('@') || text.contains("password="));
            if has_password && (previous == "--url" || previous == "--db-url") {
                let name = format!("PATTERNS_URL_{index}");
                command.env(&name, argument).arg(format!("env:{name}"));
            } else {
                command.arg(argument);
            }
            previous = argument;
        }
        command
    }

    /// Starts `command`. Its standard error is kept for [`failure_message`](Self::failure_message).
    pub(crate) fn spawn(&self, command: &mut Command) -> anyhow::Result<Child> {
        let stderr = File::create(self.stderr_path())?;
        let child = command.stdout(Stdio::null()).stderr(stderr).spawn();
        child.with_context(|| self.executable.display().to_string())
    }

    /// Runs a load test to its end, and returns its report. Calls `on_poll` while it waits.
    ///
    /// A run with a broken invariant has a report, too: the caller must check the verdict.
    pub(crate) fn run_load_test(
        &self,
        arguments: &[impl AsRef<OsStr>],
        on_poll: impl FnMut(),
    ) -> anyhow::Result<Report> {
        let path = self.directory().join("report.json");
        let mut command = self.command(arguments);
        command.args(["--quiet", "--json"]).arg(&path);

        let mut child = self.spawn(&mut command)?;
        self.last_pid.set(Some(child.id()));
        let status = self.wait(&mut child, on_poll)?;

        let Ok(json) = fs::read(&path) else {
            bail!(self.failure_message(status));
        };
        // The next child may fail before it writes a report, and must not be credited with this one.
        fs::remove_file(&path)?;

        let report: Report = serde_json::from_slice(&json).context("the report cannot be read")?;
        // Another exit code than the report names means that the child has failed after writing it.
        if status.code() != Some(report.verdict.exit_code.into()) {
            bail!(self.failure_message(status));
        }

        Ok(report)
    }

    /// Why the last child has ended with `status`: its last message, if it wrote one.
    pub(crate) fn failure_message(&self, status: ExitStatus) -> String {
        let stderr = fs::read_to_string(self.stderr_path()).unwrap_or_default();
        let last_line = stderr.lines().rfind(|line| !line.trim().is_empty());
        last_line.map_or_else(|| format!("the run ended with {status}"), str::to_owned)
    }

    /// Waits for the child. The first signal interrupts it, and a second one kills it.
    pub(crate) fn wait(&self, child: &mut Child, mut on_poll: impl FnMut()) -> anyhow::Result<ExitStatus> {
        let group = Pid::from_child(child);
        let mut polls_since_signal = 0;

        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }

            // Sending fails only if the child has just ended, which the next poll finds.
            let signals = self.signals.load(Ordering::Relaxed);
            if signals > 1 || polls_since_signal > POLLS_BEFORE_KILL {
                let _ = kill_process_group(group, Signal::KILL);
            } else if signals == 1 {
                if polls_since_signal == 0 {
                    let _ = kill_process_group(group, Signal::INT);
                }
                polls_since_signal += 1;
            }

            on_poll();
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn stderr_path(&self) -> PathBuf {
        self.directory().join("stderr")
    }
}

/// Starts a thread that counts the signals which ask this process to end.
fn count_signals() -> anyhow::Result<Arc<AtomicU32>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;

    // The handlers are installed here, before the function returns, and not later by the thread.
    let guard = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // A handler would undo `nohup`, and a long comparison would end with its terminal.
    let mut hangup = if ignores_hangup() {
        None
    } else {
        Some(signal(SignalKind::hangup())?)
    };
    drop(guard);

    let signals = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&signals);
    thread::spawn(move || {
        runtime.block_on(async {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => counter.fetch_add(1, Ordering::Relaxed),
                    _ = terminate.recv() => counter.fetch_add(1, Ordering::Relaxed),
                    // A closing terminal may cause two hangups. They count once, since a second signal kills.
                    Some(()) = async { hangup.as_mut()?.recv().await } => {
                        counter.fetch_max(1, Ordering::Relaxed)
                    }
                };
            }
        });
    });

    Ok(signals)
}

/// Whether this process ignores `SIGHUP`, as it does under `nohup`. Always `false` outside of Linux.
fn ignores_hangup() -> bool {
    /// The bit of signal 1 in the hexadecimal mask of ignored signals.
    const HANGUP_BIT: u128 = 1;

    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & HANGUP_BIT != 0)
}
