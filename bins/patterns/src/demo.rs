//! `patterns demo`: runs four patterns one after the other, and prints a title and one result for each.
//!
//! Each run is a child process of this executable, with the flags that a user would type. The figures come
//! from its JSON report, where they are found by their ids.

use std::{process::Child, thread};

use anyhow::{Context, bail, ensure};
use bench::{
    __private::format::{grouped, nanos, quantity},
    ExitStatus, Output, Report,
};
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::child::{POLL_INTERVAL, Runner};

const EXAMPLES: &str = "\
Examples:
  patterns demo            takes about 30 seconds
  patterns demo --short    takes some seconds

";

const NEXT_STEPS: &str = "
Try next:
  patterns compare rate-limiter                 its algorithms side by side
  patterns leaderboard --serve 127.0.0.1:8090   a leaderboard as a live page
  patterns                                      the list of commands
";

/// The database is slow, so that loads and writes overtake each other however fast the CPUs are.
const CACHE_WORKLOAD: &str =
    "--db-latency 200ms --concurrency 4000 --rows 2k --distribution uniform --capacity 40k --writes 50%";

/// The process that runs orders is killed once it has logged this many.
const SAGAS_BEFORE_KILL: usize = 20;

/// Runs one pattern, and returns its result as a sentence.
type Step = fn(&Demo) -> anyhow::Result<String>;

/// The steps with their titles.
const STEPS: [(&str, Step); 4] = [
    (
        "Rate limiter: clients send as fast as they can, far above their quota",
        Demo::rate_limiter,
    ),
    (
        "Circuit breaker: a service becomes slow, fails and recovers",
        Demo::circuit_breaker,
    ),
    (
        "Cache: rows change while they are loaded from a slow database",
        Demo::cache,
    ),
    (
        "Saga: the process that runs orders is ended by kill -9, and started again",
        Demo::saga,
    ),
];

pub(crate) fn command(name: &'static str) -> Command {
    let short = Arg::new("short")
        .long("short")
        .action(ArgAction::SetTrue)
        .help("Do a tenth of the work");

    Command::new(name)
        .about("Run a 30-second demo of four patterns (start here)")
        .after_help(format!("{EXAMPLES}{}", ExitStatus::HELP))
        .arg(short)
}

pub(crate) fn run(matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    let demo = Demo {
        is_short: matches.get_flag("short"),
        runner: Runner::new()?,
    };

    let screen = Output::default().screen();
    for (index, (title, step)) in STEPS.into_iter().enumerate() {
        bench::print(&screen.wrap(&format!("{}. {title}", index + 1), 3))?;

        let result = step(&demo);
        if demo.runner.is_interrupted() {
            return Ok(ExitStatus::Interrupted);
        }
        bench::print(&screen.wrap(&format!("   {}", result?), 3))?;
    }

    bench::print(NEXT_STEPS)?;
    Ok(ExitStatus::Ok)
}

struct Demo {
    /// Whether `--short` was given.
    is_short: bool,
    runner: Runner,
}

impl Demo {
    fn rate_limiter(&self) -> anyhow::Result<String> {
        let requests = self.requests("20M", "50k");
        let report = self.run_checked(&["rate-limiter", "--keys", "100k", "--requests", requests])?;

        let work = &report.work;
        let p99 = report.latency().and_then(|latency| latency.at(0.99));
        let denied = report.classes.iter().find(|class| class.name == "denied");

        // The run would have failed if a client had exceeded its quota.
        Ok(format!(
            "{} requests at {}/s, p99 {}; {} refused. No client got more than its quota",
            grouped(work.count),
            quantity(work.per_s),
            nanos(p99.unwrap_or_default() as f64),
            grouped(denied.map_or(0, |class| class.count)),
        ))
    }

    fn circuit_breaker(&self) -> anyhow::Result<String> {
        // Calls advance the simulated time. With several workers, one that stalls would delay the recovery.
        let requests = self.requests("10M", "200k");
        let report = self.run_checked(&["circuit-breaker", "--concurrency", "1", "--requests", requests])?;

        Ok(format!(
            "It opened {:.1} s after the first failures, closed {:.1} s after the recovery, and prevented \
             {:.0} % of the bad calls",
            measure(&report, "time_to_open")?,
            measure(&report, "time_to_recover")?,
            100.0 * measure(&report, "bad_calls_prevented")?,
        ))
    }

    fn cache(&self) -> anyhow::Result<String> {
        let with_deletes = self.stale_entries("delete-after")?;
        let with_leases = self.stale_entries("lease")?;

        Ok(format!(
            "Stale entries in the end: {with_deletes} when a write deletes the entry, the usual way; \
             {with_leases} with leases"
        ))
    }

    /// The number of stale entries that a cache with this protocol is left with.
    fn stale_entries(&self, protocol: &str) -> anyhow::Result<String> {
        let requests = self.requests("16k", "8k");
        let mut arguments = vec!["cache", "--protocol", protocol, "--requests", requests];
        arguments.extend(CACHE_WORKLOAD.split(' '));

        let report = self.run_checked(&arguments)?;
        Ok(grouped(measure(&report, "stale_entries")? as u64))
    }

    fn saga(&self) -> anyhow::Result<String> {
        let directory = self.runner.directory().join("shop");
        let directory = directory
            .to_str()
            .context("the name of the temporary directory is not Unicode")?;
        let saga_arguments = ["saga", "--folder", directory, "--concurrency", "64"];

        // The first process has far more orders than it will get to.
        let mut command = self.runner.command(&saga_arguments);
        command.args(["--requests", "10M", "--quiet"]);
        let mut first_process = self.runner.spawn(&mut command)?;

        // It is killed even if the wait fails.
        let wait_result = self.wait_for_sagas(&mut first_process, directory);
        first_process.kill()?;
        first_process.wait()?;
        wait_result?;

        // The second process uses the same directory, and so finishes the orders that the first has left.
        let requests = ["--requests", self.requests("5k", "100")];
        let report = self.run_checked(&[&saga_arguments[..], &requests].concat())?;
        let recovered = report
            .fact("finished_from_earlier_run")
            .context("the report of saga has no recovered orders")?;
        let payments = report
            .invariant("payments_match_stock")
            .context("the report of saga has no check of payments")?;

        Ok(format!(
            "The next process finished the {} orders in progress. No payment lost or repeated: {}",
            recovered.value, payments.detail
        ))
    }

    /// Waits until `child` has logged [`SAGAS_BEFORE_KILL`] sagas in `directory`.
    fn wait_for_sagas(&self, child: &mut Child, directory: &str) -> anyhow::Result<()> {
        let mut list = self.runner.command(&["saga", "list", "--folder", directory]);

        loop {
            // The list has a line for each saga.
            let lines = String::from_utf8_lossy(&list.output()?.stdout).lines().count();
            if lines >= SAGAS_BEFORE_KILL {
                return Ok(());
            }

            ensure!(!self.runner.is_interrupted(), "interrupted");
            if let Some(status) = child.try_wait()? {
                bail!(self.runner.failure_message(status));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Chooses the number of requests by `--short`.
    fn requests(&self, full: &'static str, short: &'static str) -> &'static str {
        if self.is_short { short } else { full }
    }

    /// Runs `patterns ARGUMENTS` to its end. A run whose invariants did not hold is an error.
    fn run_checked(&self, arguments: &[&str]) -> anyhow::Result<Report> {
        let command = format!("patterns {}", arguments.join(" "));
        let report = self
            .runner
            // The closure is called while the run lasts. The demo shows no progress.
            .run_load_test(arguments, || {})
            .context(command.clone())?;

        let verdict = &report.verdict;
        ensure!(verdict.exit_code == 0, "{command}: {}", verdict.text);
        Ok(report)
    }
}

/// The figure with this id in a report; an error if it has none.
fn measure(report: &Report, id: &str) -> anyhow::Result<f64> {
    report
        .measure(id)
        .with_context(|| format!("the report of {} has no measure {id}", report.benchmark))
}
