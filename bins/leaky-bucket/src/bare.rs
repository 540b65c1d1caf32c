//! `--compare`: how fast a [`Consumer`] takes and acknowledges entries without a rate, next to a *bare* loop
//! that does the same with the driver alone. This file has the parts that all backends share, and the
//! comparison in memory.

use std::collections::VecDeque;

use bench::{ExitStatus, format::quantity};
use binkit::Runtime;
use clock::{Clock as _, PreciseClock, Time};
use parking_lot::Mutex;
use streams::{Consumer, Memory, Options, Record, Stream};

use crate::{Args, payload};

pub(crate) const ROUNDS: usize = 7;
const APPEND_BATCH: u64 = 1_000;

/// The results of each round, in entries per second.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// With a `Consumer`.
    ours: Vec<f64>,
    /// With the bare loop, in the same order of rounds.
    bare: Vec<f64>,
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
    pub(crate) fn add(&mut self, is_bare: bool, count: u64, seconds: f64) {
        let rates = if is_bare { &mut self.bare } else { &mut self.ours };
        rates.push(count as f64 / seconds);
    }

    /// Prints each round, and the median of the ratios. `bare` is the heading of the bare loop's column.
    pub(crate) fn print(&self, bare: &str, args: &Args) -> anyhow::Result<ExitStatus> {
        let pairs = || self.ours.iter().zip(&self.bare);
        let mut ratios: Vec<f64> = pairs().map(|(ours, bare)| ours / bare).collect();
        ratios.sort_by(f64::total_cmp);

        let mut text = format!(
            "taking and acknowledging, {} bytes, {}\n",
            args.payload, args.backend
        );
        text += &format!("  round   streams      {bare}\n");

        for (round, (ours, bare)) in pairs().enumerate() {
            text += &format!(
                "  {round:>5}   {:>7}/s   {:>7}/s\n",
                quantity(*ours),
                quantity(*bare)
            );
        }

        text += &format!(
            "  median of the ratios: {:.2}\n",
            ratios.get(ratios.len() / 2).copied().unwrap_or(0.0)
        );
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

/// Appends an entry for each publisher, and returns their number.
pub(crate) async fn fill(stream: &impl Stream, args: &Args) -> anyhow::Result<u64> {
    for first in (0..args.publishers).step_by(APPEND_BATCH as usize) {
        let last = args.publishers.min(first + APPEND_BATCH);
        let records =
            (first..last).map(|publisher| payload::write(publisher as u32, 1, args.payload as usize));

        for result in stream.append(records.collect()).await {
            result?;
        }
    }

    Ok(args.publishers)
}

/// Takes and acknowledges `count` entries with a [`Consumer`], and returns the seconds that it took. The
/// time starts after joining the group, or with `starts_with_first_entry` when the first entry has come.
pub(crate) async fn consume(
    stream: &impl Stream,
    args: &Args,
    count: u64,
    starts_with_first_entry: bool,
) -> anyhow::Result<f64> {
    let consumer = Consumer::join(stream, "ours", Options::new().prefetch(args.ahead as usize)).await?;
    let mut clock = Stopwatch::start();

    let mut remaining = count;
    while remaining > 0 {
        let taken = consumer.take(1_024).await?;
        if starts_with_first_entry && remaining == count {
            clock = Stopwatch::start();
        }
        remaining -= consumer.ack_all(&taken) as u64;
    }

    consumer.flush().await?;
    let elapsed = clock.seconds();
    consumer.close().await?;
    Ok(elapsed)
}

/// Compares with a queue behind a lock.
pub(crate) fn compare_memory(args: &Args, runtime: &Runtime) -> anyhow::Result<ExitStatus> {
    let mut rounds = Rounds::default();
    for _ in 0..ROUNDS {
        let stream = Memory::with_capacity("compare", 16, args.publishers as usize + 1);
        let count = runtime.block_on(fill(&stream, args))?;
        let run = args.clone();
        let elapsed = in_task(runtime, async move { consume(&stream, &run, count, false).await })?;
        rounds.add(false, count, elapsed);

        let records = (0..count).map(|publisher| payload::write(publisher as u32, 1, args.payload as usize));
        let queue: Mutex<VecDeque<Record>> = Mutex::new(records.collect());
        let clock = Stopwatch::start();

        while let Some(record) = queue.lock().pop_front() {
            std::hint::black_box(record);
        }
        rounds.add(true, count, clock.seconds());
    }

    rounds.print("a queue under a lock", args)
}
