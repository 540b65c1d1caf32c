//! Times a part of an operation, such as the call of a store, beside the operation itself.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use clock::{Clock, PreciseClock, Time};
use hdrhistogram::Histogram;
use parking_lot::Mutex;

use crate::{
    Fact, Label, Latency, StageReport,
    format::{grouped, nanos},
    recorder::new_histogram,
    rng::is_sampled,
};

/// Measures how long one stage of an operation takes, such as a call of a store, a load, or a database write.
/// It can time a sample of the calls.
#[derive(Debug)]
pub struct Stage {
    clock: PreciseClock,
    sample_every: u64,
    shards: Box<[Shard]>,
}

/// The counts of some threads. It is aligned so that two shards never share a cache line.
#[derive(Debug)]
#[repr(align(128))]
struct Shard {
    calls: AtomicU64,
    histogram: Mutex<Histogram<u64>>,
}

/// The workers of a run have a thread for each CPU, and the connections of a workload may have as many again.
static SHARDS: LazyLock<usize> = LazyLock::new(|| 2 * crate::cpus());

thread_local! {
    /// The shard of this thread; threads take them in turn.
    static SHARD: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed) % *SHARDS
    };
}

impl Stage {
    /// Times one in `sample_every` calls, since reading the clock costs as much as a call in memory.
    #[must_use]
    pub fn new(sample_every: u64) -> Self {
        Self {
            clock: PreciseClock::new(),
            sample_every,
            shards: (0..*SHARDS).map(|_| Shard::new()).collect(),
        }
    }

    /// Counts a call; returns the start time if this call is timed.
    #[inline]
    #[must_use]
    pub fn begin(&self) -> Option<Time> {
        let calls = self.shard().calls.fetch_add(1, Ordering::Relaxed);
        is_sampled(calls, self.sample_every, u64::MAX).then(|| self.clock.now())
    }

    /// Records the time since `started_at`.
    #[inline]
    pub fn end(&self, started_at: Option<Time>) {
        if let Some(started_at) = started_at {
            self.shard().record(self.clock.now().since(started_at));
        }
    }

    /// Counts a call, and records a time that was measured elsewhere.
    #[inline]
    pub fn record(&self, time: Duration) {
        let shard = self.shard();
        shard.calls.fetch_add(1, Ordering::Relaxed);
        shard.record(time);
    }

    /// Forgets all calls and times, such as those of a warm-up.
    pub fn reset(&self) {
        for shard in &self.shards {
            shard.calls.store(0, Ordering::Relaxed);
            shard.histogram.lock().reset();
        }
    }

    /// Counts `call`, and times it if it is one of the sampled calls.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe if `call` is. A dropped call is counted, but not timed.
    pub async fn time<T>(&self, call: impl Future<Output = T>) -> T {
        let started_at = self.begin();
        let output = call.await;
        self.end(started_at);
        output
    }

    /// The number of calls so far.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.shards
            .iter()
            .map(|shard| shard.calls.load(Ordering::Relaxed))
            .sum()
    }

    /// The mean of the timed calls in nanoseconds, without the slowest 1 %, which other processes cause.
    /// `None` if no call was timed.
    #[must_use]
    pub fn typical_ns(&self) -> Option<f64> {
        let merged = self.merged()?;
        let p99 = merged.value_at_quantile(0.99);

        let mut total_ns = 0.0;
        let mut total_calls = 0.0;
        for bucket in merged.iter_recorded() {
            let value = bucket.value_iterated_to();
            if value <= p99 {
                let calls = bucket.count_since_last_iteration() as f64;
                total_ns += merged.median_equivalent(value) as f64 * calls;
                total_calls += calls;
            }
        }

        (total_calls > 0.0).then(|| total_ns / total_calls)
    }

    /// A line for the report; `None` if no call was timed.
    #[must_use]
    pub fn fact(&self, label: impl Into<Label>) -> Option<Fact> {
        let merged = self.merged()?;
        let latency_at = |quantile| nanos(merged.value_at_quantile(quantile).min(merged.max()) as f64);

        let sampling_note = if self.sample_every > 1 {
            format!(", one in {} timed", self.sample_every)
        } else {
            String::new()
        };

        let value = format!(
            "p50 {}, p99 {}, p99.9 {}, max {} ({} calls{sampling_note})",
            latency_at(0.5),
            latency_at(0.99),
            latency_at(0.999),
            nanos(merged.max() as f64),
            grouped(self.calls()),
        );

        Some(Fact::new(label, value))
    }

    /// The distribution for [`Report::stages`](crate::Report::stages); `None` if no call was timed.
    #[must_use]
    pub fn report(&self, name: &str) -> Option<StageReport> {
        Some(StageReport {
            name: name.to_owned(),
            latency: self.latency()?,
        })
    }

    /// The distribution of the times; `None` if no call was timed.
    #[must_use]
    pub fn latency(&self) -> Option<Latency> {
        Latency::of(&self.merged()?)
    }

    /// The times of all shards; `None` if no call was timed.
    pub(crate) fn merged(&self) -> Option<Histogram<u64>> {
        let mut merged: Option<Histogram<u64>> = None;
        for shard in &self.shards {
            let histogram = shard.histogram.lock();
            match &mut merged {
                None => merged = Some(histogram.clone()),
                // All histograms have the same bounds, so this does not fail.
                Some(merged) => merged.add(&*histogram).ok()?,
            }
        }

        merged.filter(|merged| !merged.is_empty())
    }

    #[inline]
    fn shard(&self) -> &Shard {
        // A thread that is ending may have lost its thread-local value, and then uses shard 0.
        &self.shards[SHARD.try_with(|shard| *shard).unwrap_or_default()]
    }
}

impl Shard {
    fn new() -> Self {
        Self {
            calls: AtomicU64::new(0),
            histogram: Mutex::new(new_histogram()),
        }
    }

    #[inline]
    fn record(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        // The histogram starts at 1 ns.
        self.histogram.lock().saturating_record(nanos.max(1));
    }
}
