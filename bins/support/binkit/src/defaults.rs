//! The concurrency and the batch size with which each command loads each backend, unless flags set them.
//!
//! A worker that waits for a server is idle most of the time, so a server needs many more workers than there
//! are CPUs. `scripts/figures.d/defaults` measures each default against other settings.

use bench::RunArgs;

use crate::Backend::{
    self, Kafka, KafkaCluster, Memory, Postgres, Redis, RedisCluster, Scylla, ScyllaCluster,
};

/// How hard a run drives its backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Load {
    /// The number of workers; `None` for one per CPU.
    workers: Option<usize>,
    /// The number of requests in one operation.
    batch: usize,
}

/// For work that never waits.
const PER_CPU: Load = Load {
    workers: None,
    batch: 1,
};

const fn unbatched(workers: usize) -> Load {
    Load {
        workers: Some(workers),
        batch: 1,
    }
}

/// The default load of `command` on `backend` if each operation is one request.
fn unbatched_load(command: &str, backend: Backend) -> Load {
    match (command, backend) {
        ("hinted-handoff", _) => unbatched(64),
        (_, Memory) => PER_CPU,
        ("rate-limiter", Redis | RedisCluster | Postgres) => unbatched(1_024),
        ("rate-limiter", Scylla | ScyllaCluster) => unbatched(64),
        ("pubsub", Kafka | KafkaCluster) => unbatched(1_024),
        ("cache" | "cache-filter", Redis | RedisCluster) => unbatched(1_024),
        ("cqrs", _) => unbatched(1_024),
        _ => unbatched(256),
    }
}

/// The default load of `command` on `backend` in batches; `None` where batches are not faster.
fn batched_load(command: &str, backend: Backend) -> Option<Load> {
    let (workers, batch) = match (command, backend) {
        (_, Memory) => return None,
        ("rate-limiter", Redis | RedisCluster) => (32, 100),
        ("pubsub", Redis | RedisCluster) => (20, 250),
        ("pubsub", Kafka | KafkaCluster) => (8, 1_000),
        ("realtime-dashboard", Kafka | KafkaCluster) => (256, 512),
        ("realtime-dashboard", RedisCluster) => (64, 512),
        ("realtime-dashboard", _) => (8, 512),
        _ => return None,
    };

    Some(Load {
        workers: Some(workers),
        batch,
    })
}

/// Returns `run` with the default number of workers for single requests, unless `--concurrency` sets it.
#[must_use]
pub fn concurrency(command: &str, backend: Backend, run: &RunArgs) -> RunArgs {
    with_workers(run, unbatched_load(command, backend).workers)
}

/// Returns `run` with the default number of workers for a directory, unless `--concurrency` sets it.
/// Concurrent writes share one sync of the disk, so a directory needs as many workers as a database server.
#[must_use]
pub fn concurrency_on_disk(command: &str, run: &RunArgs) -> RunArgs {
    concurrency(command, Postgres, run)
}

/// Returns `run` with the default number of workers, and the batch size: `batch` if the flag is given.
///
/// Requests are batched by default only in a run at full speed whose flags choose no number of workers.
/// `--concurrency` and `--rate` count operations, so a default batch would multiply what they request.
#[must_use]
pub fn concurrency_and_batch(
    command: &str,
    backend: Backend,
    run: &RunArgs,
    batch: Option<usize>,
) -> (RunArgs, usize) {
    let unbatched_workers = unbatched_load(command, backend).workers;
    let has_load_flags = run.concurrency.is_some() || run.rate.is_some();

    match (batch, batched_load(command, backend)) {
        (None, Some(default)) if !has_load_flags && fills_batches(run, default.batch) => {
            (with_workers(run, default.workers), default.batch)
        }
        (Some(batch), Some(default)) if batch > 1 => {
            // Keep as many requests in flight as the default batch does.
            let in_flight = default.workers.unwrap_or(1) * default.batch;
            let max_workers = unbatched_workers.unwrap_or(usize::MAX);
            let workers = in_flight
                .div_ceil(batch)
                .clamp(MIN_WORKERS_FOR_BATCHES, max_workers);
            (with_workers(run, Some(workers)), batch)
        }
        _ => (with_workers(run, unbatched_workers), batch.unwrap_or(1)),
    }
}

/// Returns `n` such that one operation in `n` is timed until its work takes effect, which reads the clock
/// `readings` times. It is `at_full_speed` only if that would slow the run down, and the sample is large enough.
#[must_use]
pub fn timing_interval(run: &RunArgs, readings: f64, at_full_speed: u64) -> u64 {
    const MAX_READINGS_PER_S: f64 = 100_000.0;
    const MAX_SHORT_RUN: u64 = 10_000;

    let is_slow = run.rate.is_some_and(|rate| rate * readings <= MAX_READINGS_PER_S);
    let is_short = run.duration.is_none() && run.requests <= MAX_SHORT_RUN;
    if is_slow || is_short { 1 } else { at_full_speed }
}

/// With fewer, the server is idle while the client prepares the next batch.
const MIN_WORKERS_FOR_BATCHES: usize = 4;

/// Whether rounding the run up to whole batches adds at most a thousandth to it. A run that is limited by
/// time needs no rounding.
fn fills_batches(run: &RunArgs, batch: usize) -> bool {
    let batch = batch as u64;
    run.duration.is_some() || run.requests.is_multiple_of(batch) || run.requests >= 1_000 * batch
}

fn with_workers(run: &RunArgs, workers: Option<usize>) -> RunArgs {
    RunArgs {
        concurrency: run.concurrency.or(workers),
        ..run.clone()
    }
}

#[test]
fn flags_win_over_defaults_and_keep_their_meaning() {
    use clap::Parser;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        run: RunArgs,
    }

    // The number of workers and the batch size for these flags, and this value of `--batch`.
    let chosen = |backend, flags: &str, batch| {
        let run = Flags::parse_from(["test"].into_iter().chain(flags.split_whitespace())).run;
        let (run, batch) = concurrency_and_batch("pubsub", backend, &run, batch);
        (run.concurrency, batch)
    };

    assert_eq!(chosen(Memory, "", None), (None, 1));
    assert!(matches!(chosen(Redis, "", None), (Some(2..), 2..)));
    assert!(matches!(chosen(Redis, "", Some(1)), (Some(64..), 1)));
    assert!(matches!(chosen(Redis, "", Some(7)), (Some(4..), 7)));
    assert_eq!(chosen(Redis, "--concurrency 3", None), (Some(3), 1));
    assert!(matches!(chosen(Redis, "--rate 10", None), (Some(64..), 1)));
    // 123 requests do not fill a default batch.
    assert!(matches!(chosen(Redis, "--requests 123", None), (_, 1)));

    for (flags, interval) in [
        ("--requests=10k", 1),
        ("--requests=11k", 16),
        ("--rate=10k", 1),
        ("--rate=11k", 16),
        ("--duration=1s", 16),
    ] {
        let run = Flags::parse_from(["test", flags]).run;
        assert_eq!(timing_interval(&run, 10.0, 16), interval, "{flags}");
    }
}
