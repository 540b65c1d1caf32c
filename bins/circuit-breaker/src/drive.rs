//! Sets up a run: the circuit, the simulated time of its outages, and the calls.

use std::sync::Arc;

use bench::{ExitStatus, Report};
use binkit::LoadRun;

use crate::{Args, check::CallStats, fleet, report, timeline::Timeline, workload::CallWorkload};

/// Runs the scripted outages once, or the measurement of a fleet if `--fleet` is given.
///
/// # Errors
///
/// If the flags are invalid, or the run fails.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    match args.fleet.fleet {
        Some(processes) => fleet::drive(args, processes),
        None => binkit::drive(args, |run| measure(args, run)),
    }
}

fn measure(args: &Args, run: &LoadRun<'_>) -> anyhow::Result<ExitStatus> {
    let config = &run.config;
    let timeline = Timeline::new(config);
    let breaker = args.rules.build(timeline.clone())?;
    let call_stats = Arc::new(CallStats::new(config.concurrency, &args.rules));
    let workload = CallWorkload::new(breaker, timeline, Arc::clone(&call_stats));

    let complete_report = |report: &mut Report| {
        args.rules.describe(report);
        report::add_results(&call_stats, breaker, report);
    };

    let measured = run.measure(workload, complete_report)?;
    run.write(measured, report::highlights)
}
