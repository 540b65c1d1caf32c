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
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bench::{Ceiling, ExitStatus, Usage};
use binkit::{Backend, Runtime};
use streams::{
    Consumer, Memory, Options, Shaper, Stream,
    shaper::{LocalPermits, Permits},
};
use tokio::time::sleep;

use crate::{
    Args, bare, cpu_waits::CpuWaits, departure_stats::DepartureStats, facts, publishers::Publishers,
};

/// The number of unhandled entries that the stream in memory holds.
const MEMORY_CAPACITY: usize = 1 << 20;
const PARTITIONS: u32 = 16;
/// The least number of entries that a consumer fetches ahead. Only publishers with a fetched entry can get
/// a turn.
const MIN_PREFETCH: usize = 8_192;

/// Minimum number of publishers for which fairness is checked.
pub(crate) const MIN_PUBLISHERS_FOR_FAIRNESS: u64 = 100;

/// Runs the benchmark with these flags.
///
/// # Errors
///
/// If the flags are invalid, or the server cannot be used.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let args = &args.with_publishers();
    args.check().map_err(Usage)?;
    // The consumers outlive the run, so they need a runtime of their own.
    let runtime = Runtime::with_threads(1)?;

    match args.backend {
        Backend::Memory if args.compare => bare::compare_memory(args, &runtime),
        Backend::Memory => {
            let stream = Memory::with_capacity("leaky-bucket", PARTITIONS, MEMORY_CAPACITY);
            measure(args, &runtime, stream, LocalPermits::default(), Vec::new())
        }
        #[cfg(feature = "redis")]
        Backend::Redis | Backend::RedisCluster => crate::redis::drive(args, &runtime),
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => crate::kafka::drive(args, &runtime),
        #[cfg(feature = "postgres")]
        Backend::Postgres => crate::postgres::drive(args, &runtime),
        _ => unreachable!("checked before"),
    }
}

/// Starts a shaper for each of `--consumers`, runs the publishers, and writes the report. `ceilings` are
/// throughputs for the report to compare the run with.
pub(crate) fn measure<S: Stream + Clone + 'static>(
    args: &Args,
    runtime: &Runtime,
    stream: S,
    permits: impl Permits,
    ceilings: Vec<Ceiling>,
) -> anyhow::Result<ExitStatus> {
    let stats = Arc::new(DepartureStats::new(args).map_err(anyhow::Error::from_boxed)?);
    let permits = Arc::new(permits);

    let mut shapers = runtime.block_on(async {
        let mut shapers = Vec::new();
        // Fetch ahead at least the departures of a tenth of a second.
        let prefetch = MIN_PREFETCH.max(args.rate() as usize / 10);

        for _ in 0..args.consumers {
            // The buffer is large, since a flood that fills it would block the other publishers.
            let mut options = Options::new()
                .prefetch(prefetch)
                .max_buffered(4 * MEMORY_CAPACITY)
                .max_in_flight_per_key(max_in_flight_per_key(args));

            if args.kill_consumer {
                // The others take over the entries of the killed consumer when its lease has expired.
                options = options.lease(Duration::from_secs(1));
            }

            let consumer = Consumer::join(&stream, "bucket", options).await?;
            let stats = Arc::clone(&stats);

            let mut cpu_waits = CpuWaits::default();
            let sink = move |entry: &streams::Delivery, at| {
                stats.depart(entry, at, &mut cpu_waits);
                // The shaper is to acknowledge the entry.
                true
            };

            shapers.push(Shaper::start(
                consumer,
                Arc::clone(&permits),
                args.interval(),
                sink,
            )?);
        }

        anyhow::Ok(shapers)
    })?;

    // With `--kill-consumer`, one shaper ends as in a crash when half of all entries have departed.
    let killing = args.kill_consumer.then(|| {
        let victim = shapers.swap_remove(0);
        let stats = Arc::clone(&stats);
        let half = (args.publishers * args.burst + args.flood()) / 2;

        runtime.spawn(async move {
            while stats.departed.load(Ordering::Acquire) < half {
                sleep(Duration::from_millis(1)).await;
            }
            stats.kill();
            victim.abandon();
        })
    });

    let publishers = Publishers {
        stream,
        stats: Arc::clone(&stats),
        burst: args.burst,
        flood: args.flood(),
        payload: args.payload as usize,
        args: Arc::new(args.clone()),
    };

    let run = args.run();
    let config = run.config(None);
    let status = binkit::drive("leaky-bucket", &run, &config, publishers, |report| {
        args.describe(report);
        report.ceilings.extend(ceilings);
        facts::add(args, &stats, report);
    });

    runtime.block_on(async {
        killing.iter().for_each(tokio::task::JoinHandle::abort);
        for shaper in shapers {
            // Entries that are left after an interrupted run are not needed.
            let _ = tokio::time::timeout(Duration::from_secs(5), shaper.stop()).await;
        }
    });

    status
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
