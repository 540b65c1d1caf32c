//! Drives a circuit breaker at 10-million-call scale through the outages of a scripted dependency, and checks
//! what callers saw.

use std::sync::Arc;

use bench::{ExitStatus, RunArgs, Usage};
use binkit::{GivenFlags, Report, TextArgs};
use clap::Parser;

mod args;
mod ceilings;
mod check;
mod fleet;
mod report;
mod script;
mod timeline;
mod workload;

use args::RuleArgs;
use check::CallStats;
use fleet::FleetArgs;
use timeline::Timeline;
use workload::CallWorkload;

/// The name of the command.
const NAME: &str = "circuit-breaker";

const EXAMPLES: &str = "\
Examples:
  circuit-breaker                              10M calls through several outages in 100 simulated seconds
  circuit-breaker --duration 10s               the same outages in 10 s of real time
  circuit-breaker --consecutive 5 --open-for 30s
                                               the classic settings
  circuit-breaker --mode disabled              the same calls without a circuit breaker
  circuit-breaker --fleet 16 --backend redis   16 processes share a circuit
  circuit-breaker --report out/circuit-breaker.html
                                               an HTML page with the timeline
  circuit-breaker --virtual-time --seed 7      one call after the other: the same outcome each time";

const SCRIPT_HELP: &str = "\
The simulated service is healthy, slow, healthy, failing, healthy, flapping, recovering and healthy again. Slow calls \
take 300 to 800 ms. Failing ones return an error at once or time out after 1 s, and a few hang until long \
after the recovery. Rejected calls are judged, too: a bad call would have been slow or failed, a good one \
would have succeeded.";

/// Load test a circuit breaker in front of a failing or slow service
#[derive(Debug, Parser)]
#[command(name = NAME, version, after_help = format!("{EXAMPLES}\n\n{SCRIPT_HELP}\n\n{}", ExitStatus::HELP))]
#[command(mut_args(bench::in_summary(&["consecutive", "failures", "window", "open-for", "fleet"])))]
pub struct Args {
    // Must be the first field.
    #[command(flatten)]
    given: GivenFlags,
    #[command(flatten)]
    rules: RuleArgs,
    #[command(flatten)]
    fleet: FleetArgs,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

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
    let ceiling = ceilings::measure(&config, &args.rules)?;
    let call_stats = CallStats::new(config.concurrency, &args.rules).map_err(anyhow::Error::from_boxed)?;
    let call_stats = Arc::new(call_stats);
    let workload = CallWorkload::new(breaker, timeline, Arc::clone(&call_stats));

    let complete_report = |report: &mut Report| {
        args.rules.describe(report);
        report.ceilings.push(ceiling);
        report::add_results(&call_stats, breaker, report);
    };

    let measured = binkit::measure(NAME, &args.run, &config, workload, complete_report)?;
    args.text.write(&args.run.output, measured, report::highlights)
}
