//! Sets up a run for each algorithm. `server` has the runs that are not in memory.

use std::sync::Arc;

use anyhow::Context;
use bench::{ExitStatus, Keys, Label, Pacing, Usage};
use binkit::{LoadRun, LoadTest, Measured};
use clock::PreciseClock;
use rate_limiter::{Algorithm, Limit, Memory, RateLimiter};

use crate::{
    Args, all_algorithms, quota,
    quota_flag::{QuotaFlag, limit_with, note_on_windows},
    report,
    run_clock::RunClock,
    workload::memory::MemoryWorkload,
};

/// Runs the benchmark that the flags describe.
///
/// # Errors
///
/// Returns an error if the flags do not fit together, if the run cannot be started, or if the report cannot
/// be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    #[cfg(not(feature = "replay"))]
    crate::without_replay::refuse(&args.given)?;
    #[cfg(feature = "replay")]
    if let Some(status) = args.example.write(args.run.seed)? {
        return Ok(status);
    } else if args.trace.is_given() {
        return crate::replay::drive(args);
    }

    binkit::check(args)?;
    let args = &args.with_defaults();
    let keys = binkit::keys(args.keys, args.distribution)?;

    if let Some(QuotaFlag::Plain(quota)) = args.quota.first()
        && let Some(note) = note_on_windows(*quota, args.algorithm.as_slice())
    {
        bench::print_error(&format!("note: {note}"));
    }

    match args.algorithm.as_slice() {
        [algorithm] => {
            let measured = measure(args, &keys, limit_of(args, *algorithm)?)?;
            args.text
                .write(&args.run.output, measured, |run| report::highlights(args, run))
        }
        several => all_algorithms::print_comparison(
            several,
            args.text.details,
            |algorithm| limit_of(args, algorithm),
            |limit| measure(args, &keys, limit),
        ),
    }
}

/// The limit of a run with `algorithm`.
fn limit_of(args: &Args, algorithm: Algorithm) -> anyhow::Result<Limit> {
    // In a comparison, all algorithms get the same quota, and windowed ones cannot have a separate burst.
    let has_separate_burst = args.algorithm.as_slice().len() == 1 && !algorithm.is_windowed();
    let limit = match args.quota.first() {
        Some(QuotaFlag::Limit(_, limit)) => Ok(limit.clone()),
        Some(QuotaFlag::Plain(quota)) => limit_with(algorithm, *quota),
        None => {
            let config = args.setup().flags().config(args.run.virtual_clock());
            let rate = args.expected_rate();
            let quota =
                quota::admitting_half(&config, args.keys, args.distribution, has_separate_burst, rate);
            Limit::new(algorithm, quota)
        }
    };
    Ok(limit.map_err(|error| Usage(format!("--quota: {error}")))?)
}

/// Runs one limit, and checks the admitted requests.
fn measure(args: &Args, keys: &Keys, limit: Limit) -> anyhow::Result<Measured> {
    binkit::drive(args, |run| {
        if args.location.is_memory() {
            return measure_in_memory(args, run, keys, limit);
        }

        cfg_select! {
            any(feature = "postgres", feature = "redis", feature = "scylla") => {
                crate::server::measure(args, run, keys, &limit)
            }
            _ => Err(run.target.not_built_in()),
        }
    })
}

fn measure_in_memory(args: &Args, run: &LoadRun<'_>, keys: &Keys, limit: Limit) -> anyhow::Result<Measured> {
    let clock = match &run.config.pacing {
        Pacing::Virtual { clock, .. } => RunClock::Virtual(clock.clone()),
        _ => RunClock::Real(PreciseClock::new()),
    };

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

    run.measure(workload, |report| {
        args.add_to_report(limiter.limit(), report);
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
