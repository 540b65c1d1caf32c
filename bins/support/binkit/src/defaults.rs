//! The concurrency and the batch size with which each command loads each backend, unless flags set them.
//!
//! A worker that waits for a server is idle most of the time, so a server needs many more workers than there
//! are CPUs. `scripts/defaults` measures each default against other settings.

use bench::RunArgs;

use crate::Backend;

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

const fn single(workers: usize) -> Load {
    batched(workers, 1)
}

const fn batched(workers: usize, batch: usize) -> Load {
    Load {
        workers: Some(workers),
        batch,
    }
}

/// The default of `command` on `backend` for single requests, and the one for batches if these are faster.
fn loads(command: &str, backend: Backend) -> (Load, Option<Load>) {
    use Backend::{Kafka, KafkaCluster, Memory, Postgres, Redis, RedisCluster, Scylla, ScyllaCluster};

    match (command, backend) {
        ("hinted-handoff", _) => (single(64), None),
        (_, Memory) => (PER_CPU, None),
        ("rate-limiter", Redis | RedisCluster) => (single(1_024), Some(batched(32, 100))),
        ("rate-limiter", Postgres | Scylla | ScyllaCluster) => (single(64), None),
        ("pubsub", Redis | RedisCluster) => (single(256), Some(batched(20, 250))),
        ("pubsub", Kafka | KafkaCluster) => (single(1_024), Some(batched(8, 1_000))),
        ("cache" | "cache-filter", Redis | RedisCluster) => (single(1_024), None),
        ("realtime-dashboard", _) => (single(256), Some(batched(8, 512))),
        ("cqrs", _) => (single(1_024), None),
        _ => (single(256), None),
    }
}

/// Returns `run` with the default number of workers for single requests, unless `--concurrency` sets it.
#[must_use]
pub fn concurrency(command: &str, backend: Backend, run: &RunArgs) -> RunArgs {
    let (load, _) = loads(command, backend);
    with_workers(run, load)
}

/// Returns `run` with the default number of workers for a directory, unless `--concurrency` sets it.
/// Concurrent writes share one sync of the disk, so a directory needs as many workers as a database server.
#[must_use]
pub fn concurrency_on_disk(command: &str, run: &RunArgs) -> RunArgs {
    concurrency(command, Backend::Postgres, run)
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
    let (single, batched) = loads(command, backend);
    // `--concurrency` and `--rate` are both absent.
    let is_unconstrained = run.concurrency.is_none() && run.rate.is_none();

    match (batch, batched) {
        (None, Some(load)) if is_unconstrained && fills_batches(run, load.batch) => {
            (with_workers(run, load), load.batch)
        }
        (Some(batch @ 2..), Some(load)) => {
            // Keep as many requests in flight as the default batch does.
            let in_flight = load.workers.unwrap_or(1) * load.batch;
            let workers = in_flight
                .div_ceil(batch)
                .clamp(MIN_WORKERS_FOR_BATCHES, single.workers.unwrap_or(usize::MAX));
            (with_workers(run, self::single(workers)), batch)
        }
        _ => (with_workers(run, single), batch.unwrap_or(1)),
    }
}

/// With fewer, the server is idle while the client prepares the next batch.
const MIN_WORKERS_FOR_BATCHES: usize = 4;

/// Whether rounding the run up to whole batches adds at most a thousandth to it.
fn fills_batches(run: &RunArgs, batch: usize) -> bool {
    let batch = batch as u64;
    run.duration.is_some() || run.requests.is_multiple_of(batch) || run.requests >= 1_000 * batch
}

fn with_workers(run: &RunArgs, load: Load) -> RunArgs {
    RunArgs {
        concurrency: run.concurrency.or(load.workers),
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

    let chosen = |backend, flags: &str, batch| {
        let run = Flags::parse_from(["test"].into_iter().chain(flags.split_whitespace())).run;
        let (run, batch) = concurrency_and_batch("pubsub", backend, &run, batch);
        (run.concurrency, batch)
    };

    assert_eq!(chosen(Backend::Memory, "", None), (None, 1));
    assert!(matches!(chosen(Backend::Redis, "", None), (Some(2..), 2..)));
    assert!(matches!(chosen(Backend::Redis, "", Some(1)), (Some(64..), 1)));
    assert!(matches!(chosen(Backend::Redis, "", Some(7)), (Some(4..), 7)));
    assert_eq!(chosen(Backend::Redis, "--concurrency 3", None), (Some(3), 1));
    assert!(matches!(
        chosen(Backend::Redis, "--rate 10", None),
        (Some(64..), 1)
    ));
    assert!(matches!(chosen(Backend::Redis, "--requests 123", None), (_, 1)));
}
