//! Sets up a run: simulated services (*targets*) with outages, and a stream for each of them.
//!
//! A request to a target that is down is stored in that stream as a *hint*, and *replayed* when the target is
//! back. Targets keep a log of handled requests, with a Bloom filter in front, to ignore duplicates; `Plan`
//! is the size of that filter.
//!
//! With `--kill`, the first process only supervises. It runs this code in child processes with `--resume`.

use std::sync::{Arc, OnceLock, atomic::AtomicBool};

use backends::{Disk, Storage};
use bench::{ExitStatus, Label, RunArgs, Stage, StateDirectory, Usage};
use binkit::{Target, servers};
use filters::Plan;
use streams::{DiskLedger, Handoff, SharedStream, inbox::Sequences};

use crate::{
    Args, hints, kill,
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

    let mut path = args.resume.clone().or_else(|| args.state.clone());
    let _temporary = args.disk.create_directory(&mut path)?;
    let directory = StateDirectory::new(path.as_deref())?;
    if args.kill && args.resume.is_none() {
        return kill::drive(args, &directory);
    }

    let run_name = match &args.name {
        Some(name) => name.clone(),
        None => servers::run_name("hinted-handoff"),
    };

    hints::storage(args, directory.path(), run_name)
        .progress(args.run.progress())
        .run(|storage| measure(args, storage))
}

fn measure(args: &Args, storage: &Target) -> anyhow::Result<ExitStatus> {
    let plan = args.filter_plan().map_err(Usage)?;
    let hints = (0..args.targets).map(|number| hints::open(storage, number));
    let hints = hints.collect::<anyhow::Result<Vec<_>>>()?;
    let handled = storage.block_on(open_handled_requests(args, storage))?;
    let state = Arc::new(storage.block_on(open_targets(args, plan, handled, &hints))?);

    // Both counts are for the report of a resumed run: they show what the killed process has left.
    let handled_at_start = state.schedule.total_accepted();
    let hints_at_start: u64 = state.targets.iter().map(Handoff::waiting).sum();

    let run_args = run_args(args, &state.schedule);
    let config = run_args.config(None);
    let ceiling = storage.ceiling(&config, 1)?;

    let durability = storage.durability();
    let workload = RequestWorkload::new(Arc::clone(&state), args.all_hints, durability);
    let measured = binkit::measure("hinted-handoff", &run_args, &config, workload, |report| {
        args.describe(report);
        report.ceilings.extend(ceiling);

        if args.resume.is_some() {
            let text =
                format!("{handled_at_start} requests were handled, and {hints_at_start} hints were left");
            report.add_fact(Label::new("state_at_kill", "when the process was killed"), text);
        }

        report::add(args, &plan, &state, report);
        storage.add_memory(report);
    })?;
    args.text.write(&args.run.output, measured, report::highlights)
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

/// Opens the record of handled requests, which is on disk in a run with a kill.
async fn open_handled_requests(args: &Args, storage: &Target) -> anyhow::Result<HandledRequests> {
    let disk = match (&args.resume, storage.storage()) {
        (None, _) => return Ok(HandledRequests::Memory(Sequences::default())),
        (Some(_), Storage::Disk(disk)) => disk.clone(),
        (Some(directory), _) => Disk::open(directory).await?,
    };

    let to_close = backends::Backend::from(disk.clone());
    storage.defer(async move { to_close.close().await });
    Ok(HandledRequests::Disk(DiskLedger::open(disk, kill::INBOX).await?))
}

/// Creates the targets. After a kill, this also reads which requests they have handled already.
async fn open_targets(
    args: &Args,
    plan: Plan,
    store: HandledRequests,
    hints: &[SharedStream],
) -> anyhow::Result<RunState> {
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
    for stream in hints {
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
