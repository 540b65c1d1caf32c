//! Times a part of an operation, such as the call of a store, beside the operation itself.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use clock::{Clock, PreciseClock, Time};
use hdrhistogram::Histogram;
use parking_lot::Mutex;

use crate::{
    BoxError, Fact, Latency, StageReport,
    format::{grouped, nanos},
};

/// Measures how long one stage of an operation takes, such as a call of a store, a load, or a database write.
/// Every nth call is timed.
#[derive(Debug)]
pub struct Stage {
    clock: PreciseClock,
    every: u64,
    shards: Box<[Shard]>,
}

/// The counts of some threads. It is aligned so that two shards never share a cache line.
#[derive(Debug)]
#[repr(align(128))]
struct Shard {
    calls: AtomicU64,
    histogram: Mutex<Histogram<u64>>,
}

const SHARDS: usize = 4;

thread_local! {
    /// The shard of this thread; threads take them in turn.
    static SHARD: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS
    };
}

impl Stage {
    /// Times every `every`th call, since reading the clock costs as much as a call in memory.
    ///
    /// # Errors
    ///
    /// Returns an error if there is not enough memory for the histograms.
    pub fn new(every: u64) -> Result<Self, BoxError> {
        const HOUR: u64 = 3_600_000_000_000;

        let shard = || {
            let histogram = Mutex::new(Histogram::new_with_bounds(1, HOUR, 3)?);
            Ok(Shard {
                calls: AtomicU64::new(0),
                histogram,
            })
        };

        let shards = (0..SHARDS).map(|_| shard()).collect::<Result<_, BoxError>>()?;
        Ok(Self {
            clock: PreciseClock::new(),
            every,
            shards,
        })
    }

    /// Counts a call; returns the start time if this call is timed.
    #[inline]
    #[must_use]
    pub fn begin(&self) -> Option<Time> {
        let calls = self.shard().calls.fetch_add(1, Ordering::Relaxed);
        calls.is_multiple_of(self.every).then(|| self.clock.now())
    }

    /// Records the time since `began`.
    #[inline]
    pub fn end(&self, began: Option<Time>) {
        if let Some(began) = began {
            let took = self.clock.now().since(began).as_nanos();
            let took = u64::try_from(took).unwrap_or(u64::MAX);
            self.shard().histogram.lock().saturating_record(took.max(1));
        }
    }

    /// Counts `call`, and times it if it is due.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe if `call` is. A dropped call is counted, but not timed.
    pub async fn time<T>(&self, call: impl Future<Output = T>) -> T {
        let began = self.begin();
        let output = call.await;
        self.end(began);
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
        let slow = merged.value_at_quantile(0.99);
        let counted = merged
            .iter_recorded()
            .filter(|step| step.value_iterated_to() <= slow);

        let (sum, count) = counted.fold((0.0, 0.0), |(sum, count), step| {
            let calls = step.count_since_last_iteration() as f64;
            (
                sum + merged.median_equivalent(step.value_iterated_to()) as f64 * calls,
                count + calls,
            )
        });
        (count > 0.0).then(|| sum / count)
    }

    /// A line for the report; `None` if no call was timed.
    #[must_use]
    pub fn fact(&self, name: &str) -> Option<Fact> {
        let merged = self.merged()?;
        let at = |quantile| nanos(merged.value_at_quantile(quantile).min(merged.max()) as f64);

        let timed = if self.every > 1 {
            format!(", every {}th timed", self.every)
        } else {
            String::new()
        };

        let value = format!(
            "p50 {}, p99 {}, p99.9 {}, max {} ({} calls{timed})",
            at(0.5),
            at(0.99),
            at(0.999),
            nanos(merged.max() as f64),
            grouped(self.calls()),
        );

        Some(Fact::new(name, value))
    }

    /// The distribution for [`Report::stages`](crate::Report::stages); `None` if no call was timed.
    #[must_use]
    pub fn report(&self, name: &str) -> Option<StageReport> {
        Some(StageReport {
            name: name.to_owned(),
            latency: Latency::of(&self.merged()?)?,
        })
    }

    /// The times of all shards; `None` if no call was timed.
    fn merged(&self) -> Option<Histogram<u64>> {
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
        &self.shards[SHARD.try_with(|shard| *shard).unwrap_or_default()]
    }
}
