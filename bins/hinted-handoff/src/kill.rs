//! A run whose process is killed halfway.

use std::{
    env,
    process::{Child, Command},
    time::Duration,
};

use anyhow::Context;
use backends::Disk;
use bench::ExitStatus;
use binkit::{Runtime, servers};
use streams::DiskLedger;
use tokio::time::sleep;

use crate::{Args, directory::StateDirectory};

/// The name under which the worker process records the handled requests on disk.
pub(crate) const INBOX: &str = "targets";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts a process for the work, kills it when half of the requests are handled, and starts another one that
/// continues.
pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let directory = StateDirectory::new(args.state.as_deref())?;
    let name = servers::run_name("hinted-handoff");

    let start = || -> anyhow::Result<Child> {
        let mut command = Command::new(env::current_exe()?);
        command
            .args(env::args_os().skip(1))
            .arg("--resume")
            .arg(directory.path())
            .arg("--name")
            .arg(&name);

        command.spawn().context("the worker process cannot be started")
    };

    let mut first = start()?;
    let runtime = Runtime::with_threads(1)?;
    // Watch the worker's records. The result is its exit status if it ends before it is halfway.
    let ended = runtime.block_on(async {
        let disk = Disk::open(directory.path()).await?;
        let ledger = DiskLedger::open(disk.clone(), INBOX).await?;
        while ledger.count().await? < args.run.requests / 2 {
            if let Some(ended) = first.try_wait()? {
                return Ok(Some(ended));
            }
            sleep(POLL_INTERVAL).await;
        }

        disk.close().await;
        anyhow::Ok(None)
    })?;

    if let Some(ended) = ended {
        // The process has printed the reason.
        return Ok(status(ended.code()));
    }

    first.kill()?;
    first.wait()?;
    Ok(status(start()?.wait()?.code()))
}

fn status(code: Option<i32>) -> ExitStatus {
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
        .find(|status| code == Some(status.code().into()))
        .unwrap_or(ExitStatus::Failed)
}
