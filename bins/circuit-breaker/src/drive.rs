//! Sets up a run: the circuit, the simulated time of its outages, and the calls.

use std::sync::Arc;

use bench::{ExitStatus, Report, Usage};

use crate::{Args, NAME, check::CallStats, fleet, report, timeline::Timeline, workload::CallWorkload};

/// Runs the scripted outages once, or the measurement of a fleet if `--fleet` is given.
///
/// # Errors
///
/// If the flags are invalid, or the run fails.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    args.run.check().map_err(Usage)?;
    if let Some(processes) = args.fleet.fleet {
        return fleet::drive(&args.fleet, processes, &args.run, args.text, &args.given);
    }

    let config = args.run.config(args.run.virtual_clock());
    let timeline = Timeline::new(&config);
    let breaker = args.rules.build(timeline.clone())?;
    let call_stats = CallStats::new(config.concurrency, &args.rules).map_err(anyhow::Error::from_boxed)?;
    let call_stats = Arc::new(call_stats);
    let workload = CallWorkload::new(breaker, timeline, Arc::clone(&call_stats));

    let complete_report = |report: &mut Report| {
        args.rules.describe(report);
        report::add_results(&call_stats, breaker, report);
    };

    let measured = binkit::measure(NAME, &args.run, &config, workload, complete_report)?;
    args.text.write(&args.run.output, measured, report::highlights)
}
