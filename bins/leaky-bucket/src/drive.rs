//! A run of the benchmark: publishers append bursts of entries to a stream, and shapers release them at a
//! constant rate.
//!
//! A *shaper* is a consumer of the stream that passes one entry to a callback for each *permit* that it gets;
//! the entry then *departs*. All shapers share one source of permits, so the rate holds for their sum. The
//! key of an entry is its publisher, and a consumer serves the keys that it has fetched in turn.
//!
//! The first publisher also sends a *flood*, far more entries than the others, to check that it starves none
//! of them.

use std::{
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use backends::Storage;
use bench::{Durability, ExitStatus, Survives};
use binkit::{Backend, LoadRun, Runtime};
use streams::{
    Consumer, Delivery, Memory, Options, Shaper, Stream,
    shaper::{LocalPermits, Permits},
};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{
    Args,
    check::{DepartureStats, MIN_PUBLISHERS_FOR_FAIRNESS, ShaperState},
    report, warm_up,
    workload::{PARTITIONS, Publishers},
};

/// The number of unhandled entries that the stream in memory holds.
const MEMORY_CAPACITY: usize = 1 << 20;
/// The least number of entries that a consumer fetches ahead. Only publishers with a fetched entry can get
/// a turn.
const MIN_PREFETCH: usize = 8_192;
/// How long a shaper may take to stop. Entries that are left after an interrupted run are not needed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the benchmark with these flags.
///
/// # Errors
///
/// If the flags are invalid, or the server cannot be used.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let args = &args.with_requests_as_publishers();

    binkit::drive(args, |run| match run.target.storage() {
        Storage::Memory => {
            let stream = Memory::with_capacity("leaky-bucket", PARTITIONS, MEMORY_CAPACITY);
            measure(args, run, stream, LocalPermits::default())
        }
        #[cfg(feature = "redis")]
        Storage::Redis(redis) => {
            let permits = crate::redis::permits(run.target, redis)?;
            measure_on_server(args, run, permits)
        }
        #[cfg(not(feature = "redis"))]
        Storage::Redis(_) => Err(run.target.not_built_in()),
        // Only Redis provides permits, so here the consumers of this process share local ones.
        _ => measure_on_server(args, run, LocalPermits::default()),
    })
}

fn measure_on_server(args: &Args, run: &LoadRun<'_>, permits: impl Permits) -> anyhow::Result<ExitStatus> {
    let stream = run.target.open_stream("", PARTITIONS as u16)?;
    measure(args, run, stream, permits)
}

/// Starts a shaper for each of `--consumers`, runs the publishers, and writes the report.
fn measure<S: Stream + Clone + 'static>(
    args: &Args,
    run: &LoadRun<'_>,
    stream: S,
    permits: impl Permits,
) -> anyhow::Result<ExitStatus> {
    let runtime = run.target.runtime();
    let durability = match args.location.kind() {
        Backend::Memory => Durability::new(Survives::Nothing, ""),
        _ => run.target.durability(),
    };

    let consumers = runtime.block_on(join_consumers(args, &stream))?;
    let stats = Arc::new(DepartureStats::new(args).map_err(anyhow::Error::from_boxed)?);
    // Shapers spawn their tasks on the current runtime.
    let mut shapers = runtime.block_on(async { start_shapers(args, consumers, permits, &stats) })?;

    let mut killer = None;
    if args.kill_consumer {
        let victim = shapers.swap_remove(0);
        killer = Some(kill_halfway(args, runtime, victim, Arc::clone(&stats)));
    }

    let publishers = Publishers {
        stream,
        stats: Arc::clone(&stats),
        args: args.clone(),
        durability,
        server_error: OnceLock::new(),
    };

    let measured = run.measure(publishers, |report| {
        args.describe(report);
        report::add(args, &stats, report);
    });
    let status = measured.and_then(|measured| run.write(measured, |_| report::highlights(args, &stats)));

    if let Some(killer) = killer {
        // The task still waits if the run has ended before half of the entries had departed.
        killer.abort();
    }
    runtime.block_on(async {
        for shaper in shapers {
            // The report is written by now, so a shaper that fails to stop does not change the result.
            let _ = timeout(STOP_TIMEOUT, shaper.stop()).await;
        }
    });

    status
}

/// Joins `--consumers` to one group. On a server, this waits until they have shared out the partitions.
async fn join_consumers(args: &Args, stream: &impl Stream) -> streams::Result<Vec<Consumer>> {
    let mut consumers = Vec::new();
    for _ in 0..args.consumers {
        consumers.push(Consumer::join(stream, "bucket", consumer_options(args)).await?);
    }

    if !args.location.is_memory() {
        warm_up::wait_for_balance(stream, &consumers, PARTITIONS).await?;
    }
    Ok(consumers)
}

fn consumer_options(args: &Args) -> Options {
    let departures_in_100_ms = args.rate() as usize / 10;
    let options = Options::new()
        .prefetch(MIN_PREFETCH.max(departures_in_100_ms))
        // The buffer is large, since a flood that fills it would block the other publishers.
        .max_buffered(4 * MEMORY_CAPACITY)
        .max_buffered_bytes(usize::MAX)
        .max_in_flight_per_key(max_in_flight_per_key(args));

    if args.kill_consumer {
        // The others take over the entries of the killed consumer when its lease has expired.
        options.lease(Duration::from_secs(1))
    } else {
        options
    }
}

/// Starts a shaper for each consumer. All of them share `permits`, and record their departures in `stats`.
fn start_shapers(
    args: &Args,
    consumers: Vec<Consumer>,
    permits: impl Permits,
    stats: &Arc<DepartureStats>,
) -> streams::Result<Vec<Shaper>> {
    let permits = Arc::new(permits);

    let mut shapers = Vec::new();
    for consumer in consumers {
        let stats = Arc::clone(stats);
        let mut state = ShaperState::default();
        let sink = move |entry: &Delivery, now| {
            stats.record_departure(entry, now, &mut state);
            // `true` tells the shaper to acknowledge the entry.
            true
        };

        shapers.push(Shaper::start(
            consumer,
            Arc::clone(&permits),
            args.interval(),
            sink,
        )?);
    }

    Ok(shapers)
}

/// Spawns a task that ends `victim` as in a crash, when half of all entries have departed.
fn kill_halfway(
    args: &Args,
    runtime: &Runtime,
    victim: Shaper,
    stats: Arc<DepartureStats>,
) -> JoinHandle<()> {
    let entries = args.publishers * args.burst + args.flood();

    runtime.spawn(async move {
        while stats.departed.load(Ordering::Acquire) < entries / 2 {
            sleep(Duration::from_millis(1)).await;
        }
        stats.record_kill();
        victim.abandon();
    })
}

/// How many entries of one publisher a consumer may hand out before the first is acknowledged, while no other
/// publisher waits. If fairness is checked, it is 1, so that the flood gets no lead over later publishers.
/// Otherwise it is large, so that a few publishers can use the whole rate.
fn max_in_flight_per_key(args: &Args) -> usize {
    if args.publishers < MIN_PUBLISHERS_FOR_FAIRNESS {
        MIN_PREFETCH
    } else {
        1
    }
}
