//! Sets up a run, and completes its report.

use anyhow::bail;
use backends::Storage;
use bench::{
    __private::format::{grouped, percent},
    ExitStatus, Highlight,
};
use binkit::LoadRun;
use streams::{
    __private::Queue,
    jobs::{Job, Jobs},
};
use tokio::sync::watch;

use crate::{
    Args,
    ledger::Plan,
    operator_commands,
    workload::{JobWorkload, RunState, Work},
};

/// Runs the load test, or the command of an operator, that the flags describe.
///
/// # Errors
///
/// If the flags contradict each other, the backend cannot be used, or the report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    match &args.command {
        Some(command) => operator_commands::run(command),
        None => binkit::drive(args, |run| measure(args, run)),
    }
}

fn measure(args: &Args, run: &LoadRun<'_>) -> anyhow::Result<ExitStatus> {
    let target = run.target;
    let (name, suffix) = (target.topic_name(), format!(".{}", Work::KIND));
    if args.is_on_kafka() {
        // A worker without a partition would be idle.
        target.open_stream(&suffix, args.workers.max(16).try_into()?)?;
    } else if !matches!(target.storage(), Storage::Memory) {
        let (backend, kind) = (target.backend().clone(), format!("{name}{suffix}"));
        target.defer(async move { Queue::open(&backend, &kind).await?.remove().await });
    }

    let stop = watch::Sender::new(());
    let state = RunState::start(args, target.block_on(Jobs::open(target.backend(), &name))?, &stop);
    target.defer(async move {
        stop.send_replace(());
        stop.closed().await;
        anyhow::Ok(())
    });

    // A first job keeps the start of the workers out of the measurement.
    target.block_on(state.push(Plan::default(), None))?;
    if !target.block_on(state.drain()) {
        bail!(
            "no job starts: {}",
            state.error.get().map_or("the workers are stuck", String::as_str)
        );
    }

    let measured = run.measure(JobWorkload(state.clone(), target.durability()), |report| {
        args.describe(report);
        let names = ["first tenant", "other tenants", "priority 1", "other priorities"];
        for (stage, name) in state.waits[1..].iter().zip(names) {
            report.stages.extend(stage.report(&format!("wait, {name}")));
        }
    })?;

    let totals = *state.totals.lock();
    run.write(measured, |report| {
        let slots = args.workers * args.slots;
        let busy = totals.work.as_secs_f64() / (report.completed.elapsed_s * slots as f64);
        vec![
            Highlight::new("retried", grouped(totals.retried), "attempts failed on purpose"),
            Highlight::new("busy", percent(busy), format!("of {slots} slots, by --work")),
        ]
    })
}
