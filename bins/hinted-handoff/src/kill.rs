//! A run whose process is killed halfway.
//!
//! This process only supervises. A *worker*, the same program with `--resume`, sends the requests, and
//! records the handled ones in a *ledger* on disk. A second worker continues from that ledger.

use std::{
    env,
    path::Path,
    process::{self, Child, Command},
    time::Duration,
};

use anyhow::Context;
use backends::Disk;
use bench::{ExitStatus, StateDirectory};
use binkit::{Runtime, servers};
use streams::DiskLedger;
use tokio::time::sleep;

use crate::Args;

/// The name of the ledger, under which the workers write it and the supervisor reads it.
pub(crate) const INBOX: &str = "targets";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts a worker, kills it when half of the requests are handled, and starts another one that continues.
pub(crate) fn drive(args: &Args, directory: &StateDirectory) -> anyhow::Result<ExitStatus> {
    let run_name = servers::run_name("hinted-handoff");
    let runtime = Runtime::with_threads(1)?;

    let mut first = Worker::start(directory.path(), &run_name)?;
    let half = args.run.requests / 2;
    let early_exit = runtime.block_on(wait_until_handled(half, directory.path(), &mut first))?;
    if let Some(exit) = early_exit {
        // The worker has printed the reason.
        return Ok(exit_status(exit));
    }

    first.process.kill()?;
    first.process.wait()?;

    let mut second = Worker::start(directory.path(), &run_name)?;
    Ok(exit_status(second.process.wait()?))
}

/// A child process. It is killed when it is dropped, so that an error of the supervisor does not leave it
/// running.
struct Worker {
    process: Child,
}

impl Worker {
    /// Starts this program with the same flags, and with its state in `directory`.
    fn start(directory: &Path, run_name: &str) -> anyhow::Result<Self> {
        let process = Command::new(env::current_exe()?)
            .args(env::args_os().skip(1))
            .arg("--resume")
            .arg(directory)
            .arg("--name")
            .arg(run_name)
            .spawn()
            .context("the worker process cannot be started")?;
        Ok(Self { process })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Both calls do nothing for a process that was waited for already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Waits until the ledger in `directory` has `count` requests. If the worker ends earlier, returns its
/// status.
async fn wait_until_handled(
    count: u64,
    directory: &Path,
    worker: &mut Worker,
) -> anyhow::Result<Option<process::ExitStatus>> {
    let disk = Disk::open(directory).await?;
    let ledger = DiskLedger::open(disk.clone(), INBOX).await?;

    while ledger.count().await? < count {
        if let Some(exit) = worker.process.try_wait()? {
            return Ok(Some(exit));
        }
        sleep(POLL_INTERVAL).await;
    }

    disk.close().await;
    Ok(None)
}

/// The status with which this process passes on that of a worker. A signal or an unknown code is a failure.
fn exit_status(exit: process::ExitStatus) -> ExitStatus {
    const ALL: [ExitStatus; 8] = [
        ExitStatus::Ok,
        ExitStatus::Failed,
        ExitStatus::Usage,
        ExitStatus::Threshold,
        ExitStatus::Regression,
        ExitStatus::Rate,
        ExitStatus::Invariant,
        ExitStatus::Interrupted,
    ];

    ALL.into_iter()
        .find(|status| exit.code() == Some(status.code().into()))
        .unwrap_or(ExitStatus::Failed)
}

#[test]
fn a_dropped_worker_is_not_left_running() -> anyhow::Result<()> {
    use std::{io::Write as _, process::Stdio};

    // `cat` runs for as long as its input is open.
    let mut process = Command::new("cat")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()?;
    let mut input = process.stdin.take().context("no input")?;
    input.write_all(b"alive")?;

    drop(Worker { process });
    // A write to the pipe fails only once its reader has ended.
    assert!(input.write_all(b"gone").is_err(), "the process still reads");
    Ok(())
}
