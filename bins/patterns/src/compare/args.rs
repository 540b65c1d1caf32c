//! The flags and the help of `patterns compare`.
//!
//! `bench::matches` adds `-n`, `-c` and `-z`. Declaring them here would take them away from the other subcommands.

use std::{
    fmt::Write as _,
    io::{self, IsTerminal, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use bench::{__private::format::parse_duration, ExitStatus, Screen, Survives, positive_duration};
use clap::value_parser;
use tracekit::TraceArgs;

use super::{backend::BackendList, catalog::PATTERNS, durability, slo::Goal};

/// The seed that every command uses without `--seed`.
pub(super) const DEFAULT_SEED: u64 = 1;

const EXAMPLES: &str = "\
Examples:
  patterns compare rate-limiter
      which algorithm lets which bursts through, and how fast it is
  patterns compare rate-limiter --only token-bucket --backend memory,redis,redis-cluster
      what Redis and Redis Cluster cost; private servers are started for the runs
  patterns compare saga --backend redis,postgres --slo 'p99<50ms' --report out/saga.html
      how much each can take within a goal for the latency; a few minutes
  patterns compare cqrs --backend redis,postgres --vary concurrency=1,16,256 --csv out/cqrs.csv
      how throughput and latency change with the number of workers
  patterns compare cache --report out/cache.html
      the result as one HTML page with plots, too
  patterns compare saga --backend disk,postgres://127.0.0.1/test
      on a server of your own, which is put under full load
  patterns compare rate-limiter -- --keys 1M --distribution uniform
      with your workload
  patterns compare rate-limiter --trace access.log --quota 60/min
      whom each algorithm would have denied; cache and cache-filter replay files, too
  patterns compare all --requests 10M
      the main variants of every pattern on every available backend. This takes hours with all servers,
      although durable queues and logs, and limits in a database, get a hundredth of the requests
";

/// How the figures are measured and exported, for `--help`.
const METHOD: &str = "\
Method:
  - Each run is a separate process with the same seed. It begins with a warm-up, except for the
    leaky bucket and the circuit breaker. Cassandra takes millions of requests to warm up and can
    use two CPUs by itself, so short runs understate it.
  - Each call carries one request, unless you append -- --batch N. A timed run stores less data than
    a run of 10M requests, which can make it faster.
  - Latencies come from a second run at half the throughput of the slowest row, unless you
    append -- --rate N. That run is skipped if there is only one row, or if all rows are in memory.
    For hinted handoff, latency is the time to store a hint, and for jobs the wait until they start.
  - Errors are those of the worst round. Server memory is what the first run had added on all Redis
    nodes when it ended, so if keys expire, the peak is higher.
  - What writes survive is read from the settings of Redis, PostgreSQL and Cassandra, and is unknown
    if a server hides them. Kafka is assumed to have its default settings.
  - Jobs, sagas, CQRS, hinted handoff, the leaky bucket, the URL shortener and notifications store
    data. For these, a private Redis syncs every write if no other backend is known to keep its
    data. For the other patterns, it has no persistence.
  - A variant that allows stale reads or lost messages, and had some, is marked STALE or LOSSY. If a
    run fails or breaks an invariant, its row shows no figure and sets the exit code.
  - The data of a run is removed even after Ctrl-C or SIGTERM. On Redis, that takes a SCAN over all
    keys. On PostgreSQL, the tables stay.
  - With all, slow rows get a hundredth of --requests: the leaky bucket (where it counts publishers),
    hinted handoff, and rate limits in a database. So do jobs, sagas, CQRS, the URL shortener and
    notifications, except in memory.

A latency goal (--slo):
  - The goal is a bound on one percentile from p50 to p99.99, or on max. Each row runs at full load,
    then at five fixed rates up to that throughput. A binary search then refines the best rate that
    held. Calls arrive evenly, unless you append -- --arrivals poisson.
  - A rate holds if the latency is below the bound, at most 0.1 % of the work failed or was dropped,
    and the backend kept up. Latency counts from when the work was due.
  - To keep up, at least 97 % of the scheduled calls must be made, and the work left at the end must
    finish within a grace period. That period is 3 % of the run, plus 0.1 s, plus the median p99 of
    this run and of the earlier runs that held.
  - One stall of the machine can make a run miss the goal. If a rate below the reported one missed
    it, the row is marked unsteady, and you should use a longer --duration.
  - The exit code is 0 even if no rate meets the goal. A run can fail because the backend is broken,
    or only overloaded. To tell which, the lowest rate is repeated at the end, and the row counts as
    failed only if that run fails too.
  - The leaky bucket, the circuit breaker and hinted handoff take no goal, because their work waits
    by design or their time is simulated.

Sweeps (--vary):
  - The HTML report plots each column against the value, with lines for numbers and bars for other
    values.
  - The baseline of caches and filters ignores settings such as capacity, so its rows differ only by
    noise.

Files:
  - The file - is standard output. The files of --json and --report are saved after each pattern,
    and after Ctrl-C or SIGTERM. To keep a comparison running after you log out on Linux, use nohup.
  - The JSON has the medians and the command of each row. The figures of the table are in completed
    (full load), at_equal_rate and slo. The other fields count calls rather than completed work. In
    a sweep, each comparison also has vary, and each row has value.
  - The CSV has one header line, which names the units, as in commands_per_s and p99_ns. Numbers are
    not rounded, shares range from 0 to 1, and a missing figure is an empty cell. Text that a
    spreadsheet would run as a formula gets a leading apostrophe. If a varied value is text such as
    2kB, its number is in value_bytes, value_share or value_per_s.";

#[derive(Debug, clap::Args)]
#[command(mut_args(bench::in_summary(&["only", "vary", "slo", "trace"])))]
pub(super) struct Args {
    /// Patterns to compare, or all
    #[arg(value_name = "PATTERN", required = true)]
    pub(super) patterns: Vec<String>,

    /// Backends, separated by commas: memory, disk, redis, redis-cluster, kafka, kafka-cluster, scylla,
    /// scylla-cluster, postgres, the URL of a server, or all [default: memory for a pattern with variants,
    /// otherwise all]
    #[arg(long, value_name = "LIST")]
    pub(super) backend: Option<String>,

    /// Run only these variants, separated by commas
    #[arg(long, value_name = "VARIANTS", value_delimiter = ',')]
    pub(super) only: Vec<String>,

    /// Run each row with up to 20 values of a flag, like keys=1k,100k,10M
    #[arg(long, value_name = "FLAG=LIST", allow_hyphen_values = true, conflicts_with_all = ["slo", "trace"])]
    pub(super) vary: Option<String>,

    /// Find the highest rate at which each row meets this goal for its latency, like 'p99<5ms'
    #[arg(long, value_name = "GOAL", conflicts_with = "requests")]
    pub(super) slo: Option<Goal>,

    /// Number of requests in each run, like 250k or 10M
    #[arg(short = 'n', long, value_name = "N", value_parser = binkit::positive)]
    pub(super) requests: Option<u64>,

    /// Length of each run, like 5s [default: 1.2s to 3s, so that a pattern takes about a minute; 3s to 5s
    /// with --slo]
    #[arg(short = 'z', long, value_name = "TIME", value_parser = positive_duration, conflicts_with = "requests")]
    pub(super) duration: Option<Duration>,

    /// Number of workers in each run [default: depends on the backend]
    #[arg(short = 'c', long, value_name = "N", value_parser = binkit::positive, conflicts_with = "trace")]
    concurrency: Option<u64>,

    /// Time that each run works before it measures; 0s for none [default: a third of the run, up to 10s]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(super) warmup: Option<Duration>,

    /// Number of runs of each row at full load, whose median is shown [default: 3; 2 for long tables; 1 for
    /// all and with --slo]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1000))]
    pub(super) rounds: Option<u32>,

    /// Seed of the inputs of every run
    #[arg(long, value_name = "N", default_value_t = DEFAULT_SEED)]
    pub(super) seed: u64,

    /// Number of masters of a private Redis Cluster; each has one replica
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u8).range(3..=32))]
    pub(super) masters: u8,

    /// What the writes of a private Redis survive: process-exit, server-restart or power-cut [default: for a
    /// pattern that stores, as much as on the other backends; otherwise process-exit]
    #[arg(long, value_name = "EVENT", value_parser = durability::parse)]
    pub(super) durability: Option<Survives>,

    /// Write the result as one HTML page with plots
    #[arg(long, value_name = "FILE")]
    pub(super) report: Option<PathBuf>,

    /// Write the result as JSON
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,

    /// Write the table as CSV, with plain numbers
    #[arg(long, value_name = "FILE")]
    pub(super) csv: Option<PathBuf>,

    /// Write the table as Markdown
    #[arg(long, value_name = "FILE")]
    pub(super) markdown: Option<PathBuf>,

    /// Print all columns, a legend, and advice on the variants
    #[arg(long)]
    pub(super) details: bool,

    /// Show no progress
    #[arg(long)]
    pub(super) quiet: bool,

    /// Flags of the pattern's own command, for every run. They override the workload's flags
    #[arg(value_name = "FLAGS", last = true)]
    pub(super) flags: Vec<String>,

    #[command(flatten)]
    pub(super) trace: TraceArgs,

    /// Quota that the rate limiter applies to the trace, like 60/min; may be repeated
    #[arg(long, value_name = "QUOTA", requires = "trace")]
    pub(super) quota: Vec<String>,
}

impl Args {
    /// Gives short flags after `--` their long names, by which flags override each other, and adds
    /// `--concurrency` to them.
    pub(super) fn normalize_flags(&mut self) -> Result<(), String> {
        for word in &mut self.flags {
            match word.strip_prefix('-').and_then(bench::parse_short_flag) {
                Some((long, Some(value))) => *word = format!("--{long}={value}"),
                Some((long, None)) => *word = format!("--{long}"),
                None => {}
            }
        }

        if let Some(workers) = self.concurrency {
            if self.flag_names().any(|name| name == "concurrency") {
                return Err("--concurrency is given both before and after `--`".to_owned());
            }
            self.flags
                .extend(["--concurrency".to_owned(), workers.to_string()]);
        }
        Ok(())
    }

    /// Parses `--backend`. The argument parser does not, because its errors would quote the password of a
    /// URL.
    pub(super) fn backends(&self) -> Result<Option<BackendList>, String> {
        let parsed = self.backend.as_deref().map(str::parse).transpose();
        parsed.map_err(|error| format!("--backend: {error}"))
    }

    /// The names of the flags after `--`, without their dashes. Flags in the style of Go have only one.
    pub(super) fn flag_names(&self) -> impl Iterator<Item = &str> {
        let flags = self.flags.iter().filter(|word| word.starts_with('-'));
        flags.filter_map(|flag| flag.trim_start_matches('-').split('=').next())
    }

    /// The files to write, each with its flag.
    pub(super) fn files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let flags = ["--json", "--report", "--csv", "--markdown"].into_iter();
        let paths = [&self.json, &self.report, &self.csv, &self.markdown];
        flags
            .zip(paths)
            .filter_map(|(flag, path)| Some((flag, path.as_deref()?)))
    }

    /// Prints the text for people, which goes to standard error if one of the files is standard output.
    pub(super) fn print(&self, text: &str) -> io::Result<()> {
        if !self.has_file_on_stdout() {
            return bench::print(text);
        }
        let _ = io::stderr().write_all(text.as_bytes());
        Ok(())
    }

    /// Describes the stream that [`print`](Self::print) writes to.
    pub(super) fn screen(&self) -> Screen {
        if self.has_file_on_stdout() {
            return Screen::detect(io::stderr().is_terminal());
        }
        Screen::detect(io::stdout().is_terminal())
    }

    fn has_file_on_stdout(&self) -> bool {
        self.files().any(|(_, path)| bench::is_stdout(path))
    }

    /// Refuses two flags that name the same file.
    pub(super) fn check_files(&self) -> Result<(), String> {
        for (index, (flag, path)) in self.files().enumerate() {
            let mut earlier = self.files().take(index);
            if let Some((other, _)) = earlier.find(|(_, other)| bench::is_same_file(path, other)) {
                let path = path.display();
                return Err(format!(
                    "{other} and {flag}: two reports cannot both go to {path}"
                ));
            }
        }
        Ok(())
    }

    /// Creates the files, so that you learn before the runs if one cannot be written.
    pub(super) fn check_writable(&self) -> anyhow::Result<()> {
        for (_, path) in self.files() {
            bench::check_writable(path).with_context(|| path.display().to_string())?;
        }
        Ok(())
    }

    /// Refuses a flag after `--` that the comparison sets itself. With it, a row could name one backend, and
    /// show the figures of another.
    pub(super) fn check_flags(&self) -> Result<(), String> {
        for name in self.flag_names() {
            let comparison_flag = match name {
                // Some commands accept other names for the same flags.
                "backend" | "url" | "cluster" => "backend",
                "requests" | "numOfRequest" => "requests",
                "duration" | "durations" => "duration",
                "seed" | "json" | "report" | "quiet" => name,
                "rate" | "rate-shape" | "drop-late" | "hold-rate" | "virtual-time" if self.slo.is_some() => {
                    return Err(format!("--slo chooses the rates itself; leave out --{name}"));
                }
                _ => continue,
            };
            return Err(format!(
                "--{name} cannot follow `--`; write --{comparison_flag} before it"
            ));
        }

        Ok(())
    }
}

/// The text below the flags: the patterns with their variants, and examples.
pub(super) fn help() -> String {
    let mut help = String::from("Patterns, and what is compared:\n");
    for pattern in PATTERNS {
        let choices = if pattern.has_variants() {
            pattern.variant_names().join(", ")
        } else {
            "backends".to_owned()
        };
        let _ = writeln!(help, "  {:<20}{choices}", pattern.name);
    }

    format!("{help}\n{EXAMPLES}\n{METHOD}\n\n{}", ExitStatus::HELP)
}
