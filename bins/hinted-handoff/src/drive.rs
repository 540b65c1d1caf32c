//! Sets up a run: simulated services (*targets*) with outages, and a stream for each of them.
//!
//! A request to a target that is down is stored in that stream as a *hint*, and *replayed* when the target is
//! back. Targets keep a log of handled requests, with a Bloom filter in front, to ignore duplicates; `Plan`
//! is the size of that filter.
//!
//! With `--kill`, the first process only supervises. It runs this code in child processes with `--resume`.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use backends::{Disk, Storage};
use bench::{ExitStatus, Label, Stage, StateDirectory, Usage};
use binkit::{LoadRun, LoadTest, Location, Target};
use filters::Plan;
use streams::{DiskLedger, Handoff, SharedStream, inbox::Sequences};

use crate::{
    Args, kill,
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
    binkit::check(args)?;

    // A run with a kill needs a directory even if its hints are on a server.
    let path = args.resume.as_ref().or(args.state.as_ref());
    let directory = StateDirectory::new(path.map(PathBuf::as_path).or(args.location.directory()))?;
    if args.kill && args.resume.is_none() {
        return kill::drive(args, &directory);
    }

    let mut setup = args.setup();
    if !args.location.kind().is_server() {
        setup.target = setup
            .target
            .at(Location::in_directory(directory.path().to_owned()));
    }
    setup.run(|run| measure(args, run))
}

fn measure(args: &Args, run: &LoadRun<'_>) -> anyhow::Result<ExitStatus> {
    let storage = run.target;
    let plan = args.filter_plan().map_err(Usage)?;
    let hints = (0..args.targets).map(|number| open_hints(storage, number));
    let hints = hints.collect::<anyhow::Result<Vec<_>>>()?;
    let handled = storage.block_on(open_handled_requests(args, storage))?;
    let state = Arc::new(storage.block_on(open_targets(args, plan, handled, &hints))?);

    // Both counts are for the report of a resumed run: they show what the killed process has left.
    let handled_at_start = state.schedule.total_accepted();
    let hints_at_start: u64 = state.targets.iter().map(Handoff::waiting).sum();

    // After a kill, only the remaining requests are sent.
    let run = &run.with_flags(|flags| {
        if args.has_request_count() {
            flags.requests = state.schedule.total_remaining().max(1);
        }
    });

    let durability = storage.durability();
    let workload = RequestWorkload::new(Arc::clone(&state), args.all_hints, durability);
    let measured = run.measure(workload, |report| {
        args.describe(report);

        if args.resume.is_some() {
            let text =
                format!("{handled_at_start} requests were handled, and {hints_at_start} hints were left");
            report.add_fact(Label::new("state_at_kill", "when the process was killed"), text);
        }

        report::add(args, &plan, &state, report);
    })?;
    run.write(measured, report::highlights)
}

/// Opens the stream for the hints of the target with this number. It stays after the run only in a directory.
fn open_hints(storage: &Target, number: usize) -> anyhow::Result<SharedStream> {
    /// The hints of a target are replayed by one consumer, in one order.
    const PARTITIONS: u16 = 1;

    if let Storage::Disk(_) = storage.storage() {
        let name = format!("target-{number}");
        return Ok(storage.block_on(streams::open(storage.backend(), &name))?);
    }
    storage.open_stream(&format!(":{number}"), PARTITIONS)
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
        messages: Messages::new(args.keys, args.payload),
        outages,
        warmup_hints: OnceLock::new(),
        without_replay: Stage::new(args.sample_every()),
        during_replay: Stage::new(SAMPLE_EVERY_DURING_REPLAY),
    })
}
