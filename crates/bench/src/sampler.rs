//! Turns the records of a running phase into figures over time, at two resolutions.
//!
//! A *step* takes about 10 ms and adds a point to the [`Series`], which has sums only and serves comparisons.
//! An *interval* takes 0.1 s or more and adds a [`Sample`] to the timeline, which has percentiles and serves
//! plots.
//!
//! The workers add a record of each operation to a [`Recorder`], which the [`Sampler`] reads from its own
//! thread.
//!
//! In an *open loop*, operations start on a schedule, and their *response time* counts from the scheduled
//! start. In a *closed loop*, each starts when the previous one has ended, and there is only the *service
//! time* of the operation itself.

use clock::{Clock, PreciseClock, Time};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::{
    process::cpu_seconds,
    recorder::{Recorder, Records, Totals, add_histogram, new_histogram},
};

/// The figures of one interval of the run, for plots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The end of the interval, in seconds from the start of the measured phase.
    pub at_s: f64,
    /// The throughput in operations per second.
    pub ops_per_s: f64,
    /// The number of operations in each class, in the order of the report's classes.
    pub counts: Vec<u64>,
    /// The median latency in nanoseconds: response time in an open loop, service time in a closed one.
    pub p50_ns: u64,
    /// The 99th percentile, like `p50_ns`.
    pub p99_ns: u64,
    /// The maximum, like `p50_ns`.
    pub max_ns: u64,
}

/// Sums for each step of the run, for comparisons between runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// The length of each step in seconds.
    pub seconds: Vec<f64>,
    /// The number of operations completed in each step.
    pub operations: Vec<u64>,
    /// The mean latency of each step in nanoseconds; zero if no operation was timed.
    pub mean_ns: Vec<f64>,
    /// The CPU time of this process in each step, in seconds. On a shared machine, operations per CPU second
    /// vary far less than operations per second.
    pub cpu_s: Vec<f64>,
}

/// Collects the records of a [`Recorder`] at intervals, and adds them up.
#[derive(Debug)]
pub(crate) struct Sampler {
    clock: PreciseClock,
    start: Time,
    /// All records since the start.
    pub(crate) records: Records,
    pub(crate) timeline: Vec<Sample>,
    pub(crate) series: Series,
    /// The records of the current interval.
    interval: Records,
    /// Empty records that are swapped with those of each shard of the recorder, so that its lock is held
    /// briefly.
    spare: Records,
    interval_start: Time,
    step_start: Time,
    /// The totals at the end of the last step.
    pub(crate) totals: Totals,
    recent: Recent,
    /// The CPU time at the end of the last step.
    cpu_seconds: f64,
}

/// The figures of about the last second, for the display.
#[derive(Debug)]
pub(crate) struct Recent {
    pub(crate) start: Time,
    pub(crate) latency: Histogram<u64>,
}

impl Sampler {
    pub(crate) fn new(clock: PreciseClock, classes: usize) -> Self {
        let start = clock.now();
        Self {
            clock,
            start,
            records: Records::new(classes),
            timeline: Vec::new(),
            series: Series::default(),
            interval: Records::new(classes),
            spare: Records::new(classes),
            interval_start: start,
            step_start: start,
            totals: Totals::default(),
            recent: Recent {
                start,
                latency: new_histogram(),
            },
            cpu_seconds: cpu_seconds(),
        }
    }

    /// Ends a step of the series, and an interval of the timeline if it is due.
    pub(crate) fn step(&mut self, recorder: &Recorder) {
        let now = self.clock.now();
        self.end_step(now, recorder.totals());
        if now.since(self.interval_start).as_secs_f64() >= self.interval_seconds(now) {
            self.end_interval(now, recorder);
        }
    }

    /// Collects the last records.
    pub(crate) fn finish(&mut self, recorder: &Recorder) {
        let now = self.clock.now();
        self.end_step(now, recorder.totals());
        // An empty last interval would look like a pause in the plot.
        if self.timeline.is_empty() || recorder.has_records() {
            self.end_interval(now, recorder);
        }
    }

    /// Returns the figures since the last call, and starts to collect new ones.
    pub(crate) fn take_recent(&mut self) -> Recent {
        let next = Recent {
            start: self.clock.now(),
            latency: new_histogram(),
        };
        std::mem::replace(&mut self.recent, next)
    }

    /// The length of an interval. It grows with the run, which keeps the timeline short: 0.1 s for the first
    /// 10 s, then 1 s, then 10 s from 10,000 s on, and so on.
    fn interval_seconds(&self, now: Time) -> f64 {
        let elapsed = now.since(self.start).as_secs_f64();
        if elapsed < 10.0 {
            return 0.1;
        }

        // The largest power of ten that is at most a thousandth of the time so far, but at least 1 s.
        let thousandth = (elapsed / 1_000.0).max(1.0);
        let exponent = thousandth.log10().floor();
        10_f64.powf(exponent)
    }

    /// Adds a point to the series: the difference between `totals` and those of the last step.
    fn end_step(&mut self, now: Time, totals: Totals) {
        let previous = std::mem::replace(&mut self.totals, totals);
        let seconds = now.since(self.step_start).as_secs_f64();
        self.step_start = now;

        let timed = totals.timed - previous.timed;
        // Only an open loop has response times.
        let latency_sum_ns = match totals.response_nanos - previous.response_nanos {
            0 => totals.service_nanos - previous.service_nanos,
            response => response,
        };

        let mean_ns = if timed == 0 {
            0.0
        } else {
            latency_sum_ns as f64 / timed as f64
        };

        if seconds > 0.0 {
            let cpu = cpu_seconds();
            self.series.push(
                seconds,
                totals.operations - previous.operations,
                mean_ns,
                cpu - self.cpu_seconds,
            );

            self.cpu_seconds = cpu;
        }
    }

    /// Takes the records since the last interval, adds a sample to the timeline, and adds them to `records`
    /// and `recent`.
    fn end_interval(&mut self, now: Time, recorder: &Recorder) {
        recorder.drain_into(&mut self.spare, &mut self.interval);
        let operations = self.interval.count();
        let latency = self
            .interval
            .response()
            .unwrap_or_else(|| self.interval.service());
        let seconds = now.since(self.interval_start).as_secs_f64();

        self.timeline.push(Sample {
            at_s: now.since(self.start).as_secs_f64(),
            ops_per_s: if seconds > 0.0 {
                operations as f64 / seconds
            } else {
                0.0
            },
            counts: self.interval.class_counts(),
            p50_ns: latency.value_at_quantile(0.5),
            p99_ns: latency.value_at_quantile(0.99),
            max_ns: latency.max(),
        });

        add_histogram(&mut self.recent.latency, &latency);
        self.records.merge(&self.interval);
        self.interval.clear();
        self.interval_start = now;
    }
}

impl Series {
    /// The maximum number of points, which bounds the size of a report. Beyond this, neighbouring points are
    /// merged.
    const MAX_STEPS: usize = 2_048;

    fn push(&mut self, seconds: f64, operations: u64, mean_ns: f64, cpu_s: f64) {
        self.seconds.push(seconds);
        self.operations.push(operations);
        self.mean_ns.push(mean_ns);
        self.cpu_s.push(cpu_s);

        if self.seconds.len() >= Self::MAX_STEPS {
            self.merge_neighbours();
        }
    }

    fn merge_neighbours(&mut self) {
        let merged = Self {
            seconds: self.seconds.chunks(2).map(|pair| pair.iter().sum()).collect(),
            cpu_s: self.cpu_s.chunks(2).map(|pair| pair.iter().sum()).collect(),
            operations: self.operations.chunks(2).map(|pair| pair.iter().sum()).collect(),
            mean_ns: self
                .mean_ns
                .chunks(2)
                .zip(self.operations.chunks(2))
                .map(|(means, counts)| weighted_mean(means, counts))
                .collect(),
        };

        *self = merged;
    }
}

/// The mean of several means, each weighted by its number of operations.
fn weighted_mean(means: &[f64], counts: &[u64]) -> f64 {
    let sum: f64 = means
        .iter()
        .zip(counts)
        .map(|(mean, count)| mean * *count as f64)
        .sum();
    sum / (counts.iter().sum::<u64>() as f64).max(1.0)
}
