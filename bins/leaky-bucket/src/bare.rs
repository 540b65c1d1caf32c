//! `--compare`: how fast a [`Consumer`] takes and acknowledges entries without a rate, next to a *bare* loop
//! that does the same with the driver alone. This file has the parts that all backends share, and the
//! comparison in memory.

use std::collections::VecDeque;

use bench::{ExitStatus, format::quantity};
use binkit::Runtime;
use clock::{Clock as _, PreciseClock, Time};
use parking_lot::Mutex;
use streams::{Consumer, Memory, Options, Record, Stream};

use crate::{Args, measure::PARTITIONS, payload, publishers::APPEND_BATCH};

pub(crate) const ROUNDS: usize = 7;
/// Entries per call of `take`.
const TAKE_BATCH: usize = 1_024;

/// One side of the comparison.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Contender {
    /// A [`Consumer`] of the crate `streams`.
    Streams,
    BareLoop,
}

/// When the time of a [`Consumer`] starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimingStart {
    /// When it has joined its group.
    Joined,
    /// When it has its first entry.
    FirstEntry,
}

/// The results of each round, in entries per second.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// With a `Consumer`.
    streams: Vec<f64>,
    /// With the bare loop, in the same order of rounds.
    bare_loop: Vec<f64>,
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

impl Rounds {
    /// Records that `contender` has consumed `count` entries in `seconds`.
    pub(crate) fn add(&mut self, contender: Contender, count: u64, seconds: f64) {
        let rates = match contender {
            Contender::Streams => &mut self.streams,
            Contender::BareLoop => &mut self.bare_loop,
        };
        rates.push(count as f64 / seconds);
    }

    /// Prints each round, and the median of the ratios.
    pub(crate) fn print(&self, bare_loop_heading: &str, args: &Args) -> anyhow::Result<ExitStatus> {
        let mut text = format!(
            "taking and acknowledging, {} bytes, {}\n",
            args.payload, args.backend
        );
        text += &format!("  round   streams      {bare_loop_heading}\n");

        let mut ratios = Vec::new();
        for (round, (&streams, &bare_loop)) in self.streams.iter().zip(&self.bare_loop).enumerate() {
            ratios.push(streams / bare_loop);
            text += &format!(
                "  {round:>5}   {:>7}/s   {:>7}/s\n",
                quantity(streams),
                quantity(bare_loop)
            );
        }

        ratios.sort_by(f64::total_cmp);
        let median = ratios.get(ratios.len() / 2).copied().unwrap_or(0.0);
        text += &format!("  median of the ratios: {median:.2}\n");

        bench::print(&text)?;
        Ok(ExitStatus::Ok)
    }
}

/// Runs the task on a thread of the runtime, as a service does. From any other thread, each batch would have
/// to move between CPUs.
pub(crate) fn in_task<T: Send + 'static>(
    runtime: &Runtime,
    task: impl Future<Output = anyhow::Result<T>> + Send + 'static,
) -> anyhow::Result<T> {
    runtime.block_on(runtime.spawn(task))?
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
    let mut rounds = Rounds::default();
    for _ in 0..ROUNDS {
        let stream = Memory::with_capacity("compare", PARTITIONS, args.publishers as usize + 1);
        let count = runtime.block_on(fill(&stream, args))?;
        let task_args = args.clone();
        let seconds = in_task(runtime, async move {
            consume(&stream, &task_args, count, TimingStart::Joined).await
        })?;
        rounds.add(Contender::Streams, count, seconds);

        let records = (0..count).map(|publisher| payload::record(publisher as u32, 1, args.payload as usize));
        let queue: Mutex<VecDeque<Record>> = Mutex::new(records.collect());
        let stopwatch = Stopwatch::start();

        while let Some(record) = queue.lock().pop_front() {
            std::hint::black_box(record);
        }
        rounds.add(Contender::BareLoop, count, stopwatch.seconds());
    }

    rounds.print("a queue under a lock", args)
}
