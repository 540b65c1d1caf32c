//! Drives the rate limiter at 10-million-request scale, and checks every admission against the quota.

use std::sync::Arc;

use anyhow::{Context, bail};
use bench::{
    Config, ExitStatus, ExtendedReport, Highlight, KeyDistribution, Keys, Label, Run, RunArgs, Usage,
    format::{grouped, percent},
};
use binkit::{Backend, GivenFlags, TextArgs};
use clap::Parser;
use clock::PreciseClock;
use rate_limiter::{Algorithm, Limit, Memory, RateLimiter};
use tracekit::{ExampleArgs, TraceArgs};

mod all_algorithms;
mod args;
mod burst;
mod ceilings;
mod check;
mod classes;
mod min_grants;
mod quota;
mod quota_flag;
mod replay;
mod run_clock;
mod server;
mod workload;

use all_algorithms::Algorithms;
use args::ServerArgs;
use ceilings::BareCounters;
use quota_flag::QuotaFlag;
use run_clock::RunClock;
use workload::memory::MemoryWorkload;

/// The backends that can store limits.
const BACKENDS: [&str; 5] = ["memory", "redis", "redis-cluster", "scylla", "postgres"];

const EXAMPLES: &str = "\
Examples:
  rate-limiter                                  10M decisions in memory, each checked against its quota
  rate-limiter --algorithm all                  compare all algorithms in one table
  rate-limiter --trace access.log --quota 60/min
                                                whom this quota would have denied among your own clients
  rate-limiter --quota '100/s burst 20' --keys 1M
                                                one million clients with this quota
  rate-limiter --backend redis                  limits in Redis, many decisions in a round trip
  rate-limiter --backend redis --batch 1        one call for each decision
  rate-limiter --backend redis-cluster --lease 1000
                                                permits taken in batches, decisions in memory
  rate-limiter --backend postgres --lease 100   limits in PostgreSQL; needs cargo's --features postgres
  rate-limiter --rate 200k --arrivals poisson   latency at a given load
  rate-limiter --report out/rate-limiter.html   a report as one HTML page with plots
  rate-limiter --virtual-time --seed 7          a simulated clock: the same outcome each time";

/// Load test a rate limiter (token bucket, GCRA, leaky bucket, windows)
#[derive(Clone, Debug, Parser)]
#[command(name = "rate-limiter", version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
#[command(mut_args(bench::in_summary(&["algorithm", "quota", "keys", "trace"])))]
pub struct Args {
    #[command(flatten)]
    given: GivenFlags,
    /// Where the state of the limits is stored
    #[arg(long, default_value = "memory", value_parser = Backend::among_or(BACKENDS, ["kafka"]))]
    backend: Backend,
    /// Algorithm: token-bucket, gcra, leaky-bucket, leaky-bucket-queue, fixed-window, sliding-window-counter,
    /// sliding-window-log, several with commas, or all
    #[arg(long, default_value = "token-bucket")]
    algorithm: Algorithms,
    /// Quota of each key, like 100/s, '100/s burst 20' or '10/s and 1000/month'; with --trace, it may be
    /// repeated [default: one that admits about half; 60/min with --trace]
    #[arg(long, allow_hyphen_values = true)]
    quota: Vec<QuotaFlag>,
    /// Number of the most denied clients that a replay of --trace names
    #[arg(long, default_value = "10", value_name = "N", requires = "trace", value_parser = binkit::count_in::<usize>(0..=u32::MAX.into()))]
    top: usize,
    /// Number of keys, such as clients
    #[arg(long, default_value = "100k", value_name = "N", value_parser = bench::format::parse_count)]
    keys: u64,
    /// Key distribution: uniform, zipf:EXPONENT or hotspot:FRACTION:SHARE
    #[arg(long, default_value = "zipf:0.99")]
    distribution: KeyDistribution,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    trace: TraceArgs,
    #[command(flatten)]
    example: ExampleArgs,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

/// Runs the benchmark that the flags describe.
///
/// # Errors
///
/// Returns an error if the flags do not fit together, if the run cannot be started, or if the report cannot
/// be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    if let Some(status) = args.example.write(args.run.seed)? {
        return Ok(status);
    }
    if args.trace.is_given() {
        return replay::drive(args);
    }

    args.run.check().map_err(Usage)?;
    args.server.check(args.backend).map_err(Usage)?;
    if args.quota.len() > 1 {
        bail!(Usage("--quota can be repeated only with --trace".to_owned()));
    }

    if let [QuotaFlag::Limit(text, _)] = &args.quota[..]
        && args.given.contains("algorithm")
    {
        bail!(Usage(format!(
            "--quota '{text}' already determines the algorithm; leave --algorithm out"
        )));
    }

    let args = &args.with_defaults();

    let keys = binkit::keys(args.keys, args.distribution)?;
    if args.keys > check::MAX_KEYS {
        bail!(Usage(format!(
            "{} keys cannot be checked one by one; the maximum is {}",
            args.keys,
            check::MAX_KEYS
        )));
    }

    match args.algorithm.as_slice() {
        [algorithm] => {
            let measured = measure(args, &keys, *algorithm)?;
            args.text.write(&args.run.output, measured, highlights)
        }
        _ if args.run.output.is_file() || args.server.tally.is_some() => {
            bail!(Usage(
                "a file holds one report: choose one algorithm, not all".to_owned()
            ))
        }
        several => all_algorithms::print_comparison(several, args.text.details, |algorithm| {
            measure(args, &keys, algorithm)
        }),
    }
}

/// Runs one algorithm, and checks the admitted requests.
fn measure(
    args: &Args,
    keys: &Keys,
    algorithm: Algorithm,
) -> anyhow::Result<(ExtendedReport, Run, ExitStatus)> {
    let virtual_clock = args.run.virtual_clock();
    let config = args.run.config(virtual_clock.clone());

    // In a comparison, all algorithms get the same quota, and windowed ones cannot have a separate burst.
    let has_separate_burst = args.algorithm.as_slice().len() == 1 && !algorithm.is_windowed();
    let limit = match args.quota.first() {
        Some(QuotaFlag::Limit(_, limit)) => Ok(limit.clone()),
        Some(QuotaFlag::Plain(quota)) => Limit::new(algorithm, *quota),
        None => {
            let rate = args.expected_rate();
            let quota =
                quota::admitting_half(&config, args.keys, args.distribution, has_separate_burst, rate);
            Limit::new(algorithm, quota)
        }
    };
    let limit = limit.map_err(|error| Usage(format!("--quota: {error}")))?;

    if args.backend != Backend::Memory {
        if virtual_clock.is_some() {
            bail!(Usage(format!(
                "--virtual-time: the backend {} has a clock of its own",
                args.backend
            )));
        }

        return server::drive(args, &config, keys, &limit);
    }

    let clock = virtual_clock.map_or_else(|| RunClock::Real(PreciseClock::new()), RunClock::Virtual);
    measure_in_memory(args, &config, keys, limit, clock)
}

fn measure_in_memory(
    args: &Args,
    config: &Config,
    keys: &Keys,
    limit: Limit,
    clock: RunClock,
) -> anyhow::Result<(ExtendedReport, Run, ExitStatus)> {
    // The report compares the limiter with the least work that any decision needs.
    let ceiling = binkit::alone(
        config,
        Label::new("bare_array", "clock and compare-and-swap in a bare array")
            .shown_as("a bare array of atomic counters"),
        BareCounters::new(keys),
    )?;

    // A fifth more than necessary, because keys are spread over the shards of the store at random.
    let capacity =
        usize::try_from(args.keys + args.keys / 5 + 1).context("too many keys for this machine")?;
    let store = Memory::builder()
        .clock(clock.clone())
        .max_keys(capacity)
        .build()?;
    let workload = MemoryWorkload::new(RateLimiter::new(store, limit), keys.clone(), clock);

    // The run consumes the workload. The report needs these two afterwards.
    let limiter = Arc::clone(&workload.limiter);
    let worst_burst = Arc::clone(&workload.worst_burst);

    binkit::measure("rate-limiter", &args.run, config, workload, |report| {
        args.add_to_report(limiter.limit(), report);
        report.ceilings.push(ceiling);
        report.facts.push(worst_burst.fact());

        let stats = limiter.store().stats();
        report.add_fact(
            Label::new("keys_stored", "keys remembered").shown_as("keys stored"),
            stats.keys,
        );
        report.add_fact(
            Label::new("keys_without_capacity", "keys crowded out").shown_as("keys beyond the capacity"),
            stats.crowded_out,
        );
    })
}

/// The results that lead the report.
fn highlights(report: &ExtendedReport) -> Vec<Highlight> {
    let decisions = report.completed().count;
    let allowed = (report.measure("admitted").unwrap_or_default() * decisions as f64).round() as u64;
    let quota = report.config.get("quota").map_or("", String::as_str);

    let outcome = |name, count: u64, remark: &str| {
        let share = percent(count as f64 / decisions.max(1) as f64);
        Highlight::new(name, share, format!("{} {remark}", grouped(count)))
    };
    vec![
        outcome("allowed", allowed, &format!("within {quota} per key")),
        outcome("denied", decisions - allowed, "requests were turned away"),
    ]
}
