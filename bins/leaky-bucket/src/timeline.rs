//! Event counts over time, for a plot.

use std::sync::atomic::{AtomicU32, Ordering};

/// The time that one count covers: 10 ms.
const STEP_NANOS: u64 = 10_000_000;
const STEPS_PER_SECOND: usize = 100;
const MAX_STEPS: usize = 600 * STEPS_PER_SECOND;
/// The bars of a plot, by their height in eighths.
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// The number of events in each *step* of 10 ms, for ten minutes. Later events are added to the last step.
/// Times are in nanoseconds since the start.
#[derive(Debug)]
pub(crate) struct Timeline {
    counts: Box<[AtomicU32]>,
}

impl Default for Timeline {
    fn default() -> Self {
        Self {
            counts: (0..MAX_STEPS).map(|_| AtomicU32::new(0)).collect(),
        }
    }
}

impl Timeline {
    /// Adds `count` events at `time`.
    pub(crate) fn add(&self, time: u64, count: u32) {
        let step = step_of(time).min(MAX_STEPS - 1);
        self.counts[step].fetch_add(count, Ordering::Relaxed);
    }

    /// The highest count of a step. The last one does not count, because it has no end.
    pub(crate) fn peak(&self) -> u32 {
        self.counts().take(MAX_STEPS - 1).max().unwrap_or(0)
    }

    /// The peak as events per second.
    pub(crate) fn peak_rate(&self) -> f64 {
        f64::from(self.peak()) * STEPS_PER_SECOND as f64
    }

    /// The number of events up to and including the step of `time`.
    pub(crate) fn count_until(&self, time: u64) -> u32 {
        self.counts().take(step_of(time) + 1).sum()
    }

    /// The seconds from `time` to the start of the first later 100 ms with at least `min_count` events;
    /// `None` if there are none.
    pub(crate) fn seconds_until_recovery(&self, time: u64, min_count: u32) -> Option<f64> {
        const STEPS_IN_100_MS: usize = STEPS_PER_SECOND / 10;

        let later_counts: Vec<u32> = self.counts().skip(step_of(time) + 1).collect();
        let steps = later_counts
            .windows(STEPS_IN_100_MS)
            .position(|window| window.iter().sum::<u32>() >= min_count)?;
        Some(steps as f64 / STEPS_PER_SECOND as f64)
    }

    /// A bar chart of the time until `end`. Each bar is the mean of several steps, relative to the highest.
    pub(crate) fn plot(&self, end: u64, max_columns: usize) -> String {
        let steps = (step_of(end) + 1).min(MAX_STEPS);
        let columns = max_columns.min(steps);
        let counts: Vec<u32> = self.counts().take(steps).collect();

        let mut means = Vec::with_capacity(columns);
        for column in 0..columns {
            let first_step = column * steps / columns;
            let end_step = (column + 1) * steps / columns;
            means.push(mean(&counts[first_step..end_step]));
        }

        // Above zero, so that a timeline without events can be divided by it.
        let highest = means.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
        means.iter().map(|mean| bar(mean / highest)).collect()
    }

    fn counts(&self) -> impl Iterator<Item = u32> {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed))
    }
}

fn step_of(time: u64) -> usize {
    (time / STEP_NANOS) as usize
}

fn mean(counts: &[u32]) -> f64 {
    let sum: f64 = counts.iter().copied().map(f64::from).sum();
    sum / counts.len().max(1) as f64
}

/// The bar for a height from 0 to 1. It is rounded up, so that a single event is visible.
fn bar(height: f64) -> char {
    let eighths = (height * 8.0).ceil().clamp(0.0, 8.0);
    BARS[eighths as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_a_peak_and_a_constant_rate_is_flat() {
        let burst = Timeline::default();
        let even = Timeline::default();
        burst.add(STEP_NANOS, 800);
        (0..40).for_each(|step| even.add(step * STEP_NANOS, 10));
        assert_eq!(even.plot(40 * STEP_NANOS - 1, 4), "████");
        assert_eq!(burst.plot(40 * STEP_NANOS - 1, 4), "█   ");
        burst.add(u64::MAX, 900);
        assert_eq!((burst.peak(), even.peak()), (800, 10));
        assert_eq!(
            (
                // `even` has 100 events in every 100 ms, and never 101.
                even.seconds_until_recovery(5 * STEP_NANOS, 100),
                even.seconds_until_recovery(5 * STEP_NANOS, 101)
            ),
            (Some(0.0), None)
        );
    }
}
