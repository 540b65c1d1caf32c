//! Drives the rate limiter at 10-million-request scale, and checks every admission against the quota.

use anyhow::{Context, bail};
use bench::{Config, ExitStatus, KeyDistribution, Keys, Report, Run, RunArgs, Usage};
use binkit::{Backend, alone};
use clap::Parser;
use clock::PreciseClock;
use rate_limiter::{Algorithm, Limit, Memory, Quota, RateLimiter};

mod args;
mod classes;
mod floor;
mod greedy;
mod quota;
mod remote;
mod run_clock;
mod server;
mod table;
mod tally;
mod workload;

use args::ServerArgs;
use floor::Slots;
use run_clock::RunClock;
use table::Algorithms;
use workload::LimitWorkload;

/// The backends that can store limits.
const BACKENDS: [&str; 5] = ["memory", "redis", "redis-cluster", "scylla", "postgres"];

const EXAMPLES: &str = "\
Examples:
  rate-limiter                                  10M decisions in memory, each checked against its quota
  rate-limiter --algorithm all                  compare all algorithms in one table
  rate-limiter --quota '100/s burst 20' --keys 1M
                                                one million clients with this quota
  rate-limiter --backend redis --batch 64       limits in Redis, 64 decisions in a round trip
  rate-limiter --backend redis-cluster --lease 1000
                                                permits taken in batches, decisions in memory
  rate-limiter --backend postgres --lease 100   limits in PostgreSQL; needs cargo's --features postgres
  rate-limiter --rate 200k --arrivals poisson   latency at a given load
  rate-limiter --report out/rate-limiter.html   a report as one HTML page with plots
  rate-limiter --virtual-time --seed 7          a simulated clock: the same outcome each time";

/// Rate limiter: token bucket, GCRA, leaky bucket, windows
#[derive(Debug, Parser)]
#[command(name = "rate-limiter", version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
pub struct Args {
    /// Where the state of the limits is stored
    #[arg(long, default_value = "memory", value_parser = Backend::among_or(BACKENDS, ["kafka"]))]
    backend: Backend,
    /// Algorithm: token-bucket, gcra, leaky-bucket, leaky-bucket-queue, fixed-window, sliding-window-counter,
    /// sliding-window-log, or all of them one after the other
    #[arg(long, default_value = "token-bucket")]
    algorithm: Algorithms,
    /// Quota of each key, like 100/s or '100/s burst 20' [default: one that admits about half]
    #[arg(long, allow_hyphen_values = true)]
    quota: Option<Quota>,
    /// Number of keys, such as clients
    #[arg(long, default_value = "100k", value_name = "N", value_parser = bench::format::parse_count)]
    keys: u64,
    /// Key distribution: uniform, zipf:EXPONENT or hotspot:FRACTION:SHARE
    #[arg(long, default_value = "zipf:0.99")]
    distribution: KeyDistribution,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    run: RunArgs,
}

/// Runs the benchmark that the flags describe.
///
/// # Errors
///
/// Returns an error if the flags do not fit together, if the run cannot be started, or if the report cannot
/// be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    args.run.check().map_err(Usage)?;
    args.server.check(args.backend).map_err(Usage)?;

    let keys = binkit::keys(args.keys, args.distribution)?;
    if args.keys > tally::MOST_KEYS {
        bail!(Usage(format!(
            "{} keys cannot be checked one by one; the maximum is {}",
            args.keys,
            tally::MOST_KEYS
        )));
    }

    match args.algorithm {
        Algorithms::One(algorithm) => {
            let (report, run, status) = measure(args, &keys, algorithm)?;
            args.run
                .output
                .write(&report, &run)
                .map_err(anyhow::Error::from_boxed)?;
            Ok(status)
        }
        Algorithms::All if args.run.output.is_file() => {
            bail!(Usage(
                "a file holds one report: choose one algorithm, not all".to_owned()
            ))
        }
        Algorithms::All => table::show(|algorithm| measure(args, &keys, algorithm)),
    }
}

/// Runs one algorithm, and checks the admitted requests.
fn measure(args: &Args, keys: &Keys, algorithm: Algorithm) -> anyhow::Result<(Report, Run, ExitStatus)> {
    let virtual_clock = args.run.virtual_clock();
    let config = args.run.config(virtual_clock.clone());
    let rate = args.expected_rate();
    let half = || quota::admitting_half(&config, args.keys, args.distribution, algorithm, rate);
    let quota = args.quota.unwrap_or_else(half);
    let limit = Limit::new(algorithm, quota).map_err(|error| Usage(format!("--quota: {error}")))?;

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
) -> anyhow::Result<(Report, Run, ExitStatus)> {
    let ceiling = alone(
        config,
        "clock and compare-and-swap in a bare array",
        Slots::of(keys),
    )?;

    // A fifth more than necessary, because keys are spread over the shards of the store at random.
    let room = usize::try_from(args.keys + args.keys / 5 + 1).context("too many keys for this machine")?;
    let store = Memory::builder().clock(clock.clone()).max_keys(room).build()?;
    let workload = LimitWorkload::new(RateLimiter::new(store, limit), keys.clone(), clock);

    let limiter = workload.limiter();
    binkit::measure("rate-limiter", &args.run, config, workload, |report| {
        args.describe(limiter.limit(), report);
        report.ceilings.push(ceiling);
        let stats = limiter.store().stats();
        report.add_fact("keys remembered", stats.keys);
        report.add_fact("keys crowded out", stats.crowded_out);
    })
}
