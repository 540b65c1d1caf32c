//! `--compare`: how fast a [`Consumer`] takes and acknowledges entries without a rate, next to a *bare* loop
//! that does the same with the driver alone. This file has the parts that all backends share, and the
//! comparison in memory.
//!
//! Unlike the bare loop, a consumer orders records by key, tracks ack timeouts and lost replies, and deletes
//! handled entries.

use std::collections::VecDeque;

use bench::ExitStatus;
use binkit::Runtime;
use clock::{Clock as _, PreciseClock, Time};
use parking_lot::Mutex;
use streams::{Consumer, Memory, Options, Record, Stream};

use crate::{
    Args, payload,
    rounds::{self, Contender, Round},
    workload::{APPEND_BATCH, PARTITIONS},
};

/// Entries per call of `take`.
const TAKE_BATCH: usize = 1_024;

/// When the time of a [`Consumer`] starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimingStart {
    /// When it has joined its group.
    Joined,
    /// When it has its first entry.
    FirstEntry,
}

pub(crate) struct Stopwatch {
    clock: PreciseClock,
    start: Time,
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        let clock = PreciseClock::new();
        let start = clock.now();
        Self { clock, start }
    }

    pub(crate) fn seconds(&self) -> f64 {
        self.clock.now().since(self.start).as_secs_f64()
    }
}

/// Appends an entry for each publisher, in batches, and returns their number.
pub(crate) async fn fill(stream: &impl Stream, args: &Args) -> anyhow::Result<u64> {
    for first in (0..args.publishers).step_by(APPEND_BATCH as usize) {
        let end = args.publishers.min(first + APPEND_BATCH);
        let records =
            (first..end).map(|publisher| payload::record(publisher as u32, 1, args.payload as usize));

        for result in stream.append(records.collect()).await {
            result?;
        }
    }

    Ok(args.publishers)
}

/// Takes and acknowledges `count` entries with a [`Consumer`], and returns the seconds that it took.
pub(crate) async fn consume(
    stream: &impl Stream,
    args: &Args,
    count: u64,
    timing_start: TimingStart,
) -> anyhow::Result<f64> {
    let consumer = Consumer::join(stream, "ours", Options::new().prefetch(args.ahead as usize)).await?;
    let mut stopwatch = Stopwatch::start();

    let mut remaining = count;
    while remaining > 0 {
        let taken = consumer.take(TAKE_BATCH).await?;
        let is_first_batch = remaining == count;
        if is_first_batch && timing_start == TimingStart::FirstEntry {
            stopwatch = Stopwatch::start();
        }
        // `ack_all` returns the number of entries that were acknowledged in time.
        remaining -= consumer.ack_all(&taken) as u64;
    }

    // The time includes storing the acknowledgements, but not leaving the group.
    consumer.flush().await?;
    let seconds = stopwatch.seconds();
    consumer.close().await?;
    Ok(seconds)
}

/// Compares with a queue behind a lock.
pub(crate) fn compare_memory(args: &Args, runtime: &Runtime) -> anyhow::Result<ExitStatus> {
    rounds::compare(args, runtime, "a queue under a lock", |args, _| {
        Box::pin(round_in_memory(args))
    })
}

async fn round_in_memory(args: Args) -> anyhow::Result<Round> {
    let stream = Memory::with_capacity("compare", PARTITIONS, args.publishers as usize + 1);
    let count = fill(&stream, &args).await?;
    let mut round = Round::default();
    round.set(
        Contender::Streams,
        consume(&stream, &args, count, TimingStart::Joined).await?,
    );

    let records = (0..count).map(|publisher| payload::record(publisher as u32, 1, args.payload as usize));
    let queue: Mutex<VecDeque<Record>> = Mutex::new(records.collect());
    let stopwatch = Stopwatch::start();

    while let Some(record) = queue.lock().pop_front() {
        std::hint::black_box(record);
    }
    round.set(Contender::BareLoop, stopwatch.seconds());
    Ok(round)
}
