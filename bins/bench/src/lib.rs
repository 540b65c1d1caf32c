//! Measures the runner itself, compares reports, and renders them.

use std::{path::PathBuf, time::Duration};

use bench::{ExitStatus, RunArgs, Usage};
use clap::{Parser, Subcommand};

mod reports;
mod stall;

const EXAMPLES: &str = "\
Examples:
  bench compare a.json b.json  compare two runs
  bench render a.json a.html   make an HTML page of a report
  bench calibrate              measure the overhead of the load runner
  bench noop --duration 1s     run operations that do nothing";

/// The text below the flags in `compare --help`.
const METHOD: &str = "\
Method:
  - One figure is tested for a significant difference: latency if the runs had --rate, work per CPU
    second if both were CPU-bound, and otherwise throughput. Runs with different batch sizes are
    compared per request.
  - With eight or more runs on each side, each run is one sample, so the test can see how much runs
    vary. A fivefold difference is always significant, even with few samples.
  - If B failed or broke an invariant, it is a regression whatever its speed. If A did, the result
    is inconclusive.";

/// Compare load test reports, or render them as HTML
#[derive(Debug, Parser)]
#[command(name = "bench", version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run empty operations to show the load runner's overhead
    Noop(Box<NoopArgs>),
    /// Measure the overhead of the load runner on this machine
    Calibrate,
    /// Compare reports with a significance test, and exit with code 4 if B is worse
    Compare(CompareArgs),
    /// Render a JSON report as one HTML page
    Render {
        /// JSON report to read
        json: PathBuf,
        /// HTML file to write
        html: PathBuf,
    },
}

#[derive(clap::Args, Debug)]
#[command(after_help = METHOD)]
struct CompareArgs {
    /// JSON reports to compare: A B, or A B A B ... for runs taken in turn
    #[arg(required = true, num_args = 2.., value_name = "REPORT")]
    reports: Vec<PathBuf>,
    /// Ignore differences smaller than this share
    #[arg(long, value_name = "SHARE", default_value_t = 0.02)]
    noise: f64,
    /// Significance level: the probability of reporting a difference between two equal programs
    #[arg(long, value_name = "CHANCE", default_value_t = 0.005)]
    alpha: f64,
}

#[derive(clap::Args, Debug)]
#[command(mut_args(bench::in_summary(&["rate", "stall", "json"])))]
struct NoopArgs {
    #[command(flatten)]
    run: RunArgs,
    /// Make one operation stall for this long
    #[arg(long, value_name = "TIME", value_parser = bench::__private::format::parse_duration)]
    stall: Option<Duration>,
    /// The number of the operation that stalls
    #[arg(long, value_name = "INDEX", default_value = "5000", value_parser = bench::__private::format::parse_count, requires = "stall")]
    stall_at: u64,
}

/// Does what the flags say.
///
/// # Errors
///
/// Returns an error if the flags conflict, if the run cannot be started, or if its report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    match &args.command {
        Command::Noop(args) => noop(args),
        Command::Calibrate => reports::calibrate(),
        Command::Compare(args) => reports::compare(&args.reports, args.noise, args.alpha),
        Command::Render { json, html } => reports::render(json, html),
    }
}

fn noop(args: &NoopArgs) -> anyhow::Result<ExitStatus> {
    args.run.check().map_err(Usage)?;
    let config = args.run.config(args.run.virtual_clock());
    let version = env!("CARGO_PKG_VERSION");

    let status = match args.stall {
        None => args
            .run
            .drive("noop", version, &config, bench::calibrate::Noop, |_| ()),
        Some(stall) => {
            let workload = stall::Stall {
                at: args.stall_at,
                length: stall,
            };
            args.run.drive("noop", version, &config, workload, |_| ())
        }
    };

    status.map_err(anyhow::Error::from_boxed)
}
