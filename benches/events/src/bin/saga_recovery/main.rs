//! Measures the recovery of many unfinished sagas, some of which always fail.

use std::{
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::Disk;
use bench::{__private::format::parse_count, ExitStatus};
use clap::Parser;
use clock::{Clock, PreciseClock};
use event_peers::{Error, OnDisk, Spread};
use saga::{
    Backoff, Call, DiskLog, Engine, HandlerError, HandlerResult, Memory, Recovered, Saga, SagaLog, Step,
};
use tokio::{runtime::Runtime, sync::Notify};

/// Measures the time to recover unfinished sagas. One in a hundred always fails, and has to be parked
///
/// Each saga has three steps, and was interrupted in the second one.
#[derive(Parser)]
#[command(
    name = "saga_recovery",
    after_help = "Exit codes: 0 within 10 s, 1 failed, 2 usage, 3 later, 6 other outcomes"
)]
struct Args {
    /// Unfinished sagas
    #[arg(long, value_name = "N", default_value = "100k", value_parser = parse_count)]
    sagas: u64,
    #[command(flatten)]
    on_disk: OnDisk,
}

/// Seconds.
const BAR: f64 = 10.0;

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(args: &Args) -> Result<ExitStatus, Error> {
    let (mut memory, mut disk) = (Vec::new(), Vec::new());
    let runtime = runtime()?;
    for _ in 0..args.on_disk.rounds {
        let in_memory = recover(&runtime, Memory::with_capacity(usize::MAX), args.sagas)?;
        let scratch = args.on_disk.scratch()?;
        let opened = runtime.block_on(Disk::open(scratch.path()))?;
        let log = runtime.block_on(DiskLog::open(opened.clone(), "left"))?;
        let on_disk = recover(&runtime, log, args.sagas)?;
        runtime.block_on(opened.close());
        let (Some(in_memory), Some(on_disk)) = (in_memory, on_disk) else {
            return Ok(ExitStatus::Invariant);
        };
        memory.push(in_memory);
        disk.push(on_disk);
    }
    let mut status = ExitStatus::Ok;
    let mut text = format!(
        "| seconds for {} sagas, 1 % parked | | bar | |\n|---|---|---|---|\n",
        args.sagas
    );
    for (name, seconds) in [("memory", memory), ("disk", disk)] {
        let seconds = Spread::of(&seconds);
        let is_met = seconds.median <= BAR;
        if !is_met {
            status = ExitStatus::Threshold;
        }
        text += &format!(
            "| {name} | {seconds} | <= {BAR} | {} |\n",
            if is_met { "met" } else { "MISSED" }
        );
    }
    bench::print(&text)?;
    Ok(status)
}

fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
}

/// The state that the steps of one process share.
#[derive(Default)]
struct Process {
    /// Whether the second step of each saga hangs, until the process ends.
    is_dying: bool,
    arrived: AtomicU64,
    all_arrived: Notify,
    sagas: u64,
}

async fn act(_: &mut u64, _: &Call<Arc<Process>>) -> HandlerResult {
    Ok(())
}

async fn hang(_: &mut u64, process: &Call<Arc<Process>>) -> HandlerResult {
    if process.is_dying {
        if process.arrived.fetch_add(1, Ordering::Relaxed) + 1 == process.sagas {
            process.all_arrived.notify_one();
        }
        std::future::pending::<()>().await;
    }
    Ok(())
}

/// Fails for one saga in a hundred.
async fn decide(n: &mut u64, _: &Call<Arc<Process>>) -> HandlerResult {
    if n.is_multiple_of(100) {
        Err(HandlerError::permanent("no"))
    } else {
        Ok(())
    }
}

async fn fail(_: &mut u64, _: &Call<Arc<Process>>) -> HandlerResult {
    Err("no answer".into())
}

/// Creates unfinished sagas and recovers them. Returns the seconds of the recovery, or `None` if a saga did not end as expected.
fn recover(runtime: &Runtime, log: impl SagaLog + Clone, sagas: u64) -> Result<Option<f64>, Error> {
    let few = Backoff::times(4).first(Duration::from_millis(50));
    let saga = Saga::new([
        Step::new("a", act).undo(fail).retry_undo(few),
        Step::new("b", hang),
        Step::new("c", decide),
    ]);
    let process = Arc::new(Process {
        is_dying: true,
        sagas,
        ..Process::default()
    });
    let dying = Engine::builder(saga.clone(), Arc::clone(&process), log.clone())
        .max_running(u64::MAX)
        .build()?;
    let its_own = self::runtime()?;
    for n in 0..sagas {
        let dying = dying.clone();
        its_own.spawn(async move { dying.execute(n, n).await });
    }
    its_own.block_on(process.all_arrived.notified());
    // This ends the tasks of the first process at an arbitrary point.
    drop(its_own);
    // The log handles calls in order, so all calls of the first process are complete after this one.
    runtime.block_on(log.cancel(&"nobody".into()))?;

    let engine = Engine::builder(saga, Arc::new(Process::default()), log)
        .manual_recovery()
        .build()?;
    let clock = PreciseClock::new();
    let start = clock.now();
    let recovered = runtime.block_on(engine.take_over())?;
    let took = clock.now().since(start);
    let Recovered {
        completed,
        undone,
        parked,
        ..
    } = recovered;
    let bad = sagas.div_ceil(100);
    if (completed, undone, parked) != (sagas - bad, 0, bad) {
        bench::print_error(&format!(
            "saga_recovery: {recovered:?}, where {bad} of {sagas} had to be parked"
        ));
        return Ok(None);
    }
    Ok(Some(took.as_secs_f64()))
}
