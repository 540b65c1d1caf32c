//! Sets up a run: simulated services (*targets*) with outages, and a stream for each of them.
//!
//! A request to a target that is down is stored in that stream as a *hint*, and *replayed* when the target is
//! back. Targets keep a log of handled requests, with a Bloom filter in front, to ignore duplicates; `Plan`
//! is the size of that filter.
//!
//! With `--kill`, the first process only supervises. It runs this code in child processes with `--resume`.

use std::sync::{Arc, OnceLock, atomic::AtomicBool};

use backends::Disk;
use bench::{ExitStatus, Label, RunArgs, Stage, Usage};
use binkit::{Backend, Runtime, servers};
use filters::Plan;
use streams::{DiskLedger, Handoff, inbox::Sequences};

use crate::{
    Args, ceilings,
    directory::StateDirectory,
    hints::HintStreams,
    kill,
    messages::Messages,
    outages::Outages,
    receiver::{HandledLog, HandledRequests, Receiver},
    report,
    schedule::Schedule,
    workload::{RequestWorkload, RunState},
};

/// Few requests are delivered during a replay, so all of them are timed.
const SAMPLE_EVERY_DURING_REPLAY: u64 = 1;
/// The number of requests in a run that has a duration or a warm-up, which must never run out of them.
const UNLIMITED_REQUESTS: u64 = u64::MAX / 2;

/// Runs the benchmark with these flags.
///
/// # Errors
///
/// If the flags are invalid, or the server or the directory cannot be used.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    args.check().map_err(Usage)?;
    if args.kill && args.resume.is_none() {
        return kill::drive(args);
    }

    let plan = args.filter_plan().map_err(Usage)?;
    // The targets outlive the run, so they need a runtime of their own.
    let runtime = Runtime::with_threads(1)?;
    let directory = StateDirectory::new(args.resume.as_deref().or(args.state.as_deref()))?;
    let run_name = match &args.name {
        Some(name) => name.clone(),
        None => servers::run_name("hinted-handoff"),
    };

    // The disk stores the hints of `--backend memory`, and the handled requests of a run with a kill.
    let mut disk = None;
    if args.backend == Backend::Memory || args.resume.is_some() {
        disk = Some(runtime.block_on(Disk::open(directory.path()))?);
    }

    let hints = runtime.block_on(open_hints(args, disk.as_ref(), &run_name))?;
    let state = Arc::new(runtime.block_on(open_targets(args, plan, disk.as_ref(), &hints))?);
    // Both counts are for the report of a resumed run: they show what the killed process has left.
    let handled_at_start = state.schedule.total_accepted();
    let hints_at_start: u64 = state.targets.iter().map(Handoff::waiting).sum();

    let run_args = run_args(args, &state.schedule);
    let config = run_args.config(None);
    // A ceiling is the throughput of one part alone, with which the report compares the run.
    let target_ceiling = ceilings::target(args, &runtime, &config, plan)?;
    let backend_ceiling = ceilings::backend(args, &runtime, &config, directory.path(), &run_name)?;

    let durability = runtime.block_on(args.durability(directory.path()))?;
    let workload = RequestWorkload::new(Arc::clone(&state), args.all_hints, durability);
    let measured = binkit::measure("hinted-handoff", &run_args, &config, workload, |report| {
        args.describe(report);
        report.ceilings.push(target_ceiling);
        report.ceilings.extend(backend_ceiling);

        if args.resume.is_some() {
            let text =
                format!("{handled_at_start} requests were handled, and {hints_at_start} hints were left");
            report.add_fact(Label::new("state_at_kill", "when the process was killed"), text);
        }

        report::add(args, &plan, &state, report);
        // On Redis, also report the memory of the server.
        if let Ok(Some(server)) = args.redis_config() {
            report.facts.extend(runtime.block_on(servers::memory(&server)));
        }
    });
    let status =
        measured.and_then(|measured| args.text.write(&args.run.output, measured, report::highlights));

    // The targets are dropped before their streams are removed. The clean-up also follows a failed
    // run, so `status` is checked last.
    drop(state);
    runtime.block_on(hints.remove_from_server())?;
    if let Some(disk) = disk {
        runtime.block_on(disk.close());
    }
    status
}

/// The settings of the load runner. After a kill, it sends only the remaining requests.
fn run_args(args: &Args, schedule: &Schedule) -> RunArgs {
    let mut run_args = args.run.clone();
    run_args.concurrency = Some(args.concurrency());
    if args.has_request_count() {
        run_args.requests = schedule.total_remaining().max(1);
    }
    run_args
}

async fn open_hints(args: &Args, disk: Option<&Disk>, run_name: &str) -> anyhow::Result<HintStreams> {
    match disk {
        Some(disk) if args.backend == Backend::Memory => HintStreams::on_disk(disk, args.targets).await,
        _ => HintStreams::on_server(args, run_name, args.targets).await,
    }
}

/// Creates the targets. After a kill, this also reads which requests they have handled already.
async fn open_targets(
    args: &Args,
    plan: Plan,
    disk: Option<&Disk>,
    hints: &HintStreams,
) -> anyhow::Result<RunState> {
    let store = match disk {
        Some(disk) if args.resume.is_some() => {
            HandledRequests::Disk(DiskLedger::open(disk.clone(), kill::INBOX).await?)
        }
        _ => HandledRequests::Memory(Sequences::default()),
    };
    let handled_log = Arc::new(HandledLog::open(plan, store, args).await?);

    let total_requests = if args.has_request_count() {
        args.run.requests
    } else {
        UNLIMITED_REQUESTS
    };
    // The schedule continues each key after its last handled request.
    let handled_by_key = (0..args.keys).map(|key| handled_log.handled(key)).collect();
    let schedule = Schedule::new(total_requests, handled_by_key);

    let mut targets = Vec::new();
    // `Outages` takes a target down by setting the flag that it shares with the receiver.
    let mut down_flags = Vec::new();
    for stream in &hints.streams {
        let receiver = Receiver {
            handled_log: Arc::clone(&handled_log),
            is_down: Arc::new(AtomicBool::new(false)),
        };
        down_flags.push(Arc::clone(&receiver.is_down));
        targets.push(Handoff::builder().build(receiver, Arc::clone(stream)).await?);
    }

    let outages = Outages::new(
        down_flags,
        if args.all_hints { 0 } else { args.outages },
        args.outage,
        schedule.total_remaining().min(args.run.requests),
        args.run.duration,
    );

    Ok(RunState {
        targets,
        handled_log,
        schedule,
        messages: Messages::new(args.keys, args.payload as usize),
        outages,
        warmup_hints: OnceLock::new(),
        without_replay: Stage::new(args.sample_every()).map_err(anyhow::Error::from_boxed)?,
        during_replay: Stage::new(SAMPLE_EVERY_DURING_REPLAY).map_err(anyhow::Error::from_boxed)?,
    })
}
