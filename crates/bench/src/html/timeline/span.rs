//! Combines the samples of a report's timeline into few enough spans of time for a plot, and finds the *pauses*:
//! periods in which no operation ended.

use crate::Sample;

/// The maximum number of spans: more would be narrower than a pixel on most screens.
const MAX_SPANS: f64 = 200.0;

/// The figures between two points in time. `from` and `to` are seconds since the start; `p50`, `p99` and
/// `max` are latencies in nanoseconds, and 0 if no operation was timed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Span {
    pub(super) from: f64,
    pub(super) to: f64,
    pub(super) ops_per_s: f64,
    /// The number of operations in each class of outcomes.
    counts: Vec<f64>,
    pub(super) p50: u64,
    pub(super) p99: u64,
    pub(super) max: u64,
}

impl Span {
    pub(super) fn seconds(&self) -> f64 {
        self.to - self.from
    }

    /// The share of a class among the finished operations.
    pub(super) fn share(&self, class: usize) -> f64 {
        let all: f64 = self.counts.iter().sum();
        self.counts.get(class).map_or(0.0, |count| count / all.max(1.0))
    }

    pub(super) fn is_timed(&self) -> bool {
        self.max > 0
    }

    fn operations(&self) -> f64 {
        self.ops_per_s * self.seconds()
    }

    /// Merges the following span into this one.
    fn extend(&mut self, next: &Self) {
        let operations = self.operations();
        let next_operations = next.operations();
        let total_operations = operations + next_operations;
        self.to = next.to;
        self.ops_per_s = total_operations / self.seconds();

        // Percentiles cannot be merged exactly. p50 becomes the mean of both, weighted by operations, and p99
        // the higher one.
        if !self.is_timed() {
            self.p50 = next.p50;
        } else if next.is_timed() {
            let weight_of_next = next_operations / total_operations.max(f64::MIN_POSITIVE);
            let difference = next.p50 as f64 - self.p50 as f64;
            self.p50 = (self.p50 as f64 + weight_of_next * difference).round() as u64;
        }
        self.p99 = self.p99.max(next.p99);
        self.max = self.max.max(next.max);
        self.counts.resize(self.counts.len().max(next.counts.len()), 0.0);

        for (count, next_count) in self.counts.iter_mut().zip(&next.counts) {
            *count += next_count;
        }
    }
}

/// Returns the samples as spans, with neighbours merged if there are too many, and the pauses among them, the
/// longest first. Samples that are out of order are skipped.
pub(super) fn spans(timeline: &[Sample]) -> (Vec<Span>, Vec<Span>) {
    let mut all = Vec::new();
    let mut end = 0.0;
    for sample in timeline {
        let is_valid = sample.at_s.is_finite() && sample.ops_per_s.is_finite();
        if !is_valid || sample.at_s <= end {
            continue;
        }

        all.push(Span {
            from: end,
            to: sample.at_s,
            ops_per_s: sample.ops_per_s.max(0.0),
            counts: sample.counts.iter().map(|count| *count as f64).collect(),
            p50: sample.p50_ns,
            p99: sample.p99_ns,
            max: sample.max_ns,
        });
        end = sample.at_s;
    }

    (merged(&all, end / MAX_SPANS), pauses(&all))
}

/// Merges neighbours until each span but the last is at least `min_seconds` seconds long.
fn merged(all: &[Span], min_seconds: f64) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    for next in all {
        match spans.last_mut() {
            Some(span) if span.seconds() < min_seconds => span.extend(next),
            _ => spans.push(next.clone()),
        }
    }

    spans
}

/// The longest periods in which no operation ended. One counts only if it lasted at least ten times the mean
/// gap between two operations.
fn pauses(all: &[Span]) -> Vec<Span> {
    const MAX_PAUSES: usize = 20;

    let seconds = all.last().map_or(0.0, |span| span.to);
    let operations: f64 = all.iter().map(Span::operations).sum();

    let mut pauses: Vec<Span> = Vec::new();
    for span in all.iter().filter(|span| span.ops_per_s <= 0.0) {
        match pauses.last_mut() {
            Some(pause) if pause.to == span.from => pause.to = span.to,
            _ => pauses.push(span.clone()),
        }
    }

    // Without operations, the gap is infinite, and no pause remains.
    let mean_gap = seconds / operations;
    pauses.retain(|pause| pause.seconds() >= 10.0 * mean_gap);
    pauses.sort_by(|a, b| b.seconds().total_cmp(&a.seconds()));
    pauses.truncate(MAX_PAUSES);
    pauses
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at_s: f64, ops: f64, p50_ns: u64, max_ns: u64) -> Sample {
        Sample {
            at_s,
            ops_per_s: ops,
            counts: vec![ops as u64],
            p50_ns,
            p99_ns: max_ns,
            max_ns,
        }
    }

    #[test]
    fn a_long_timeline_is_merged_and_keeps_operations_and_peaks() {
        // One second has a peak of latency, which merging must not hide.
        let peak = |second| if second == 777 { 9_000 } else { 20 };
        let timeline: Vec<Sample> = (1..=10_000)
            .map(|second| sample(f64::from(second), f64::from(second % 7), 10, peak(second)))
            .collect();
        let operations: f64 = timeline.iter().map(|sample| sample.ops_per_s).sum();
        let (spans, _) = spans(&timeline);
        assert!((150..=200).contains(&spans.len()), "{}", spans.len());

        let kept: f64 = spans.iter().map(|span| span.ops_per_s * span.seconds()).sum();
        assert!((kept - operations).abs() < 1e-3, "{kept} of {operations}");
        assert_eq!(spans.iter().map(|span| span.max).max(), Some(9_000));
        assert!(spans.iter().all(|span| span.p50 == 10));
        assert!(spans.array_windows().all(|[span, next]| span.to == next.from));
    }

    #[test]
    fn a_short_pause_in_a_long_run_is_still_seen() {
        let timeline: Vec<Sample> = (1..=10_000)
            .map(|second| sample(f64::from(second), if second == 500 { 0.0 } else { 50.0 }, 1, 1))
            .collect();
        let (_, pauses) = spans(&timeline);

        assert_eq!(
            pauses
                .iter()
                .map(|pause| (pause.from, pause.to))
                .collect::<Vec<_>>(),
            [(499.0, 500.0)]
        );
    }

    #[test]
    fn regular_gaps_at_a_low_rate_are_not_pauses() {
        // Samples of a tenth of a second, with one operation in each second: every gap is about the mean gap.
        let timeline: Vec<Sample> = (1..=1_000)
            .map(|tenth| {
                sample(
                    f64::from(tenth) / 10.0,
                    if tenth % 10 == 0 { 10.0 } else { 0.0 },
                    1,
                    1,
                )
            })
            .collect();

        assert_eq!(spans(&timeline).1, []);
    }

    #[test]
    fn samples_with_an_invalid_or_earlier_time_are_skipped() {
        let timeline = [1.0, 2.0, f64::NAN, 0.5].map(|at_s| sample(at_s, 5.0, 1, 1));
        let ends: Vec<_> = spans(&timeline)
            .0
            .iter()
            .map(|span| (span.from, span.to))
            .collect();
        assert_eq!(ends, [(0.0, 1.0), (1.0, 2.0)]);
    }
}
