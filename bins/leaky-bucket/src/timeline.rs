//! Event counts over time, for a plot.

use std::sync::atomic::{AtomicU32, Ordering};

/// Counts per hundredth of a second, for ten minutes. Later events are added to the last count.
#[derive(Debug)]
pub(crate) struct Timeline(Box<[AtomicU32]>);

/// The time that one count covers: 10 ms.
const STEP_NANOS: u64 = 10_000_000;
const STEPS: usize = 60_000;
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

impl Default for Timeline {
    fn default() -> Self {
        Self((0..STEPS).map(|_| AtomicU32::new(0)).collect())
    }
}

impl Timeline {
    /// Adds events at a time in nanoseconds since the start.
    pub(crate) fn add(&self, at: u64, count: u32) {
        self.0[((at / STEP_NANOS) as usize).min(STEPS - 1)].fetch_add(count, Ordering::Relaxed);
    }

    /// The highest count in a hundredth of a second.
    pub(crate) fn peak(&self) -> u32 {
        self.counts().max().unwrap_or(0)
    }

    /// Number of events until `at`.
    pub(crate) fn until(&self, at: u64) -> u32 {
        self.counts().take((at / STEP_NANOS) as usize + 1).sum()
    }

    /// The seconds from `from` to the start of the first later tenth of a second that has `count` events;
    /// `None` if there is none.
    pub(crate) fn back_after(&self, from: u64, count: u32) -> Option<f64> {
        let first = (from / STEP_NANOS) as usize + 1;
        let counts: Vec<u32> = self.counts().skip(first).collect();
        let index = counts
            .windows(10)
            .position(|window| window.iter().sum::<u32>() >= count)?;
        // Each step is 10 ms.
        Some((index * 10) as f64 / 1e3)
    }

    /// A bar chart of the time until `end`, scaled to the highest count.
    pub(crate) fn plot(&self, end: u64, columns: usize) -> String {
        let steps = ((end / STEP_NANOS) as usize + 1).clamp(1, STEPS);
        let columns = columns.min(steps);
        let counts: Vec<u32> = self.counts().take(steps).collect();

        let mean = |column: usize| {
            let part = &counts[column * steps / columns..(column + 1) * steps / columns];
            part.iter().map(|count| f64::from(*count)).sum::<f64>() / part.len().max(1) as f64
        };

        let means: Vec<f64> = (0..columns).map(mean).collect();
        let max = means.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
        let bar = |mean: &f64| BARS[(mean / max * 8.0).ceil().clamp(0.0, 8.0) as usize];
        means.iter().map(bar).collect()
    }

    fn counts(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(|count| count.load(Ordering::Relaxed))
    }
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
        assert_eq!((burst.peak(), even.peak()), (800, 10));
        assert_eq!(
            (
                even.back_after(5 * STEP_NANOS, 100),
                even.back_after(5 * STEP_NANOS, 101)
            ),
            (Some(0.0), None)
        );
    }
}
