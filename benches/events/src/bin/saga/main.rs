//! Compares the number of sagas per second with steno in memory, and with duroxide on disk. Each saga has three empty steps.
//!
//! The published ratio to duroxide is for one saga at a time, because duroxide comes closest there. Both sync
//! each commit. duroxide's clients never sleep. Its idle dispatchers poll every 1 ms or without a pause, whichever is faster,
//! instead of every 100 ms.

use std::{
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    time::Duration,
};

use backends::Disk;
use bench::ExitStatus;
use clap::Parser;
use event_peers::{Error, OnDisk, Spread, rate};
use saga::{Call, DiskLog, Engine, HandlerResult, Memory, Saga, SagaLog, Step};
use tokio::runtime::Runtime;

mod steno;

/// Measures sagas a second side by side with a peer, and says which bars were met
///
/// Each has three steps that do nothing. In memory the peer is steno, whose store there keeps nothing.
#[derive(Parser)]
#[command(
    name = "saga",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// Duration of a measurement in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 500)]
    slot: u64,
    /// Measure on disk, and compare with this program, which is built from benches/duroxide
    #[arg(long, value_name = "PROGRAM")]
    duroxide: Option<PathBuf>,
    #[command(flatten)]
    on_disk: OnDisk,
}

/// Numbers of concurrent sagas. The last one is not measured on disk, where waiting for the last sagas would distort the result.
const AT_ONCE: [u64; 3] = [1, 16, 256];

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(args: &Args) -> Result<ExitStatus, Error> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let (peer, bar, at_once) = match args.duroxide {
        Some(_) => ("duroxide", 1.0, &AT_ONCE[..2]),
        None => ("steno", 10.0, &AT_ONCE[..]),
    };
    let mut text = format!(
        "sagas a second; medians of {} interleaved rounds of {} ms (lowest to highest)\n\n\
         | at once | ours | {peer} | times as many | bar | |\n|---|---|---|---|---|---|\n",
        args.on_disk.rounds, args.slot
    );
    let mut status = ExitStatus::Ok;
    for &tasks in at_once {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..args.on_disk.rounds {
            let (our, their) = turn(args, &runtime, tasks)?;
            ours.push(our);
            theirs.push(their);
        }
        let ratio = Spread::ratio(&ours, &theirs);
        let is_met = ratio.median >= bar;
        if !is_met {
            status = ExitStatus::Threshold;
        }
        let (ours, theirs) = (Spread::of(&ours), Spread::of(&theirs));
        let verdict = if is_met { "met" } else { "MISSED" };
        text += &format!("| {tasks} | {ours} | {theirs} | {ratio} | >= {bar} | {verdict} |\n");
    }
    bench::print(&text)?;
    Ok(status)
}

/// Measures this workspace and then the other implementation, and returns both rates.
fn turn(args: &Args, runtime: &Runtime, tasks: u64) -> Result<(f64, f64), Error> {
    let slot = Duration::from_millis(args.slot);
    let Some(duroxide) = &args.duroxide else {
        let ours = runtime.block_on(ours(Memory::new(), tasks, slot))?;
        return Ok((ours, runtime.block_on(steno::measure(tasks, slot))?));
    };
    let here = args.on_disk.scratch()?;
    let ours = runtime.block_on(async {
        let disk = Disk::open(here.path()).await?;
        let rate = ours(DiskLog::open(disk.clone(), "bench").await?, tasks, slot).await;
        disk.close().await;
        rate
    })?;
    let [busy, pausing] = [0, 1].map(|poll_ms| run_duroxide(args, duroxide, tasks, poll_ms));
    Ok((ours, busy?.max(pausing?)))
}

fn run_duroxide(args: &Args, duroxide: &Path, tasks: u64, poll_ms: u64) -> Result<f64, Error> {
    let there = args.on_disk.scratch()?;
    let numbers = [tasks, args.slot, poll_ms].map(|number| number.to_string());
    let said = Command::new(duroxide)
        .env("RUST_LOG", "off")
        .arg(there.path())
        .args(numbers)
        .output()?;
    let text = String::from_utf8_lossy(&said.stdout);
    let theirs = text.trim().parse().map_err(|_| {
        format!(
            "{} said {text:?} and {:?}",
            duroxide.display(),
            String::from_utf8_lossy(&said.stderr)
        )
    });
    Ok(theirs?)
}

async fn act(_: &mut u64, _: &Call) -> HandlerResult {
    Ok(())
}

async fn undo(_: &mut u64, _: &Call) -> HandlerResult {
    Ok(())
}

async fn ours(log: impl SagaLog, tasks: u64, slot: Duration) -> Result<f64, Error> {
    let saga = Saga::new([
        Step::new("a", act).undo(undo),
        Step::new("b", act).undo(undo),
        Step::new("c", act).undo(undo),
    ]);
    let engine = Engine::new(saga, (), log)?;
    rate(tasks, slot, move |id| {
        let engine = engine.clone();
        async move {
            let ended = engine.execute(id, id).await?;
            if ended.is_completed() {
                Ok(())
            } else {
                Err(format!("a saga ended as {ended:?}").into())
            }
        }
    })
    .await
}
