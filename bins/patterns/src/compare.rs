//! `patterns compare`: runs the choices of a pattern under one workload, and shows them side by side.
//!
//! A *variant* is one choice, such as an algorithm. A *case* is a variant on a backend, and becomes a row of
//! the table. A *round* runs each case once; taking turns spreads the noise of the machine over all cases.
//!
//! | step | module |
//! |---|---|
//! | what each pattern compares, as data | [`catalog`], with the types of [`pattern`] |
//! | which cases can run on this machine, and their command lines | [`plan`], [`backend`], [`servers`] |
//! | a case for each value of a flag | [`vary`] |
//! | running the rounds, each run in a child process | [`rounds`], [`case`], [`progress`] |
//! | what the writes of a case survive | [`durability`] |
//! | the highest rate within a goal for the latency | [`slo`] |
//! | the medians of the reports, which `--json` writes | [`results`] |
//! | showing them | [`columns`], [`findings`], [`text`], [`page`], [`export`] |
//! | replaying the user's requests, in place of all that | [`trace`] |

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use anyhow::{anyhow, bail};
use bench::{ExitStatus, Usage};
use clap::{ArgMatches, Args as _, Command, FromArgMatches};

use crate::{child::Runner, programs};

mod args;
mod backend;
mod case;
mod catalog;
mod columns;
mod durability;
mod export;
mod findings;
mod page;
mod pattern;
mod plan;
mod progress;
mod results;
mod rounds;
mod servers;
mod slo;
mod text;
mod trace;
mod vary;

use args::Args;
use case::Shared;
use plan::Plan;
use progress::Progress;
use results::Results;

pub(crate) fn command(name: &'static str) -> Command {
    Args::augment_args(Command::new(name))
        .about("Benchmark a pattern's algorithms and backends side by side")
        .after_help(args::help())
        // A replay has no runs that these flags could shape.
        .mut_arg("trace", |trace| {
            trace.conflicts_with_all(["slo", "requests", "duration", "warmup", "rounds", "durability"])
        })
}

pub(crate) fn run(matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    let mut args = Args::from_arg_matches(matches)?;
    args.normalize_flags().map_err(Usage)?;
    if let Some(path) = matches.get_one::<PathBuf>("trace") {
        return trace::replay(&args, path);
    }

    let plans = Plan::for_all_patterns(&args)?;

    if plans.iter().all(|plan| plan.cases.is_empty()) {
        let left_out = plans.iter().flat_map(|plan| &plan.left_out);
        let reasons: Vec<_> = left_out.map(ToString::to_string).collect();
        bail!("nothing to compare: {}", reasons.join("; "));
    }

    // A wrong value must not come to light only after the values before it have run.
    for plan in plans.iter().filter(|plan| plan.vary.is_some()) {
        for case in &plan.cases {
            let words = plan.standalone_command(case).into_iter().map(OsString::from);
            let matches = match bench::matches(crate::command(), words) {
                Ok(matches) => matches,
                // The parser has printed the reason.
                Err(status) => return Ok(status),
            };

            let setting = case.value.as_ref().map_or("", |value| &value.setting);
            programs::check(&matches).map_err(|error| Usage(format!("--vary {setting}: {error}")))?;
        }
    }
    args.check_writable()?;

    let screen = args.screen();
    let mut shared = Shared {
        runner: Runner::new()?,
        progress: Progress::new(plans.iter().map(Plan::runs).sum(), args.quiet),
        runtime: binkit::Runtime::with_threads(1)?,
    };
    let mut results = Results::new(args.seed);

    for plan in &plans {
        let comparison = rounds::run(plan, &mut shared);
        shared.progress.clear();
        let mut table = if args.details {
            text::detailed(&comparison, &screen)
        } else {
            text::short(&comparison, &screen)
        };
        if !results.comparisons.is_empty() {
            table.insert(0, '\n');
        }
        results.comparisons.push(comparison);

        // The results are saved after each pattern, so that hours of runs survive a kill or a closed
        // terminal. They count as interrupted until the last pattern is done.
        let is_interrupted = shared.runner.is_interrupted();
        results.interrupted = is_interrupted || results.comparisons.len() < plans.len();

        // If one of saving and printing fails, the other still happens.
        let printed = args.print(&table);
        save(&results, &args, can_be_overwritten)?;
        printed?;

        if is_interrupted {
            break;
        }
    }

    args.print(&text::footer(&results, args.details, &screen))?;
    save(&results, &args, |path| !can_be_overwritten(path))?;

    Ok(results.exit_status())
}

/// Pipes and the standard streams cannot, so they are written once, at the end.
fn can_be_overwritten(path: &Path) -> bool {
    path.is_file() && !bench::is_stdout(path) && !bench::is_stderr(path)
}

/// Writes the results to those of the requested files that `is_selected` accepts.
fn save(results: &Results, args: &Args, is_selected: fn(&Path) -> bool) -> anyhow::Result<()> {
    if let Some(path) = args.json.as_deref().filter(|path| is_selected(path)) {
        write(path, &serde_json::to_string_pretty(results)?)?;
    }
    if let Some(path) = args.report.as_deref().filter(|path| is_selected(path)) {
        write(path, &page::render(results))?;
    }
    if let Some(path) = args.csv.as_deref().filter(|path| is_selected(path)) {
        write(path, &export::csv(results))?;
    }
    if let Some(path) = args.markdown.as_deref().filter(|path| is_selected(path)) {
        write(path, &export::markdown(results))?;
    }

    Ok(())
}

fn write(path: &Path, content: &str) -> anyhow::Result<()> {
    bench::write_file(path, content).map_err(|error| anyhow!(error))
}
