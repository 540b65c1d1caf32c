//! Draws a latency histogram with logarithmic buckets as text.

use hdrhistogram::Histogram;

use crate::{
    Screen,
    format::{nanos, percent},
    screen::{BOLD, CYAN},
};

/// The scales to choose from, finest first. Each has the factor by which it repeats, and its bucket bounds in
/// tenths.
const SCALES: [(u64, &[u64]); 6] = [
    (10, &[10, 15, 20, 30, 50, 70]),
    (10, &[10, 20, 50]),
    (10, &[10, 30]),
    (10, &[10]),
    (100, &[10]),
    (1_000, &[10]),
];

/// The columns of a line that are not part of its bar.
const LABEL_COLUMNS: usize = 40;
const MAX_BAR_COLUMNS: usize = 40;

/// Draws a line for each bucket, on the finest scale that needs at most `max_lines`. `None` if there is no
/// such scale, or nothing to draw.
pub(super) fn draw(latencies: &Histogram<u64>, max_lines: usize, screen: &Screen) -> Option<String> {
    if latencies.is_empty() {
        return None;
    }

    let bounds = SCALES
        .iter()
        .flat_map(|scale| [0.999, 0.99].map(|tail| bucket_bounds(latencies, *scale, tail)))
        .find(|bounds| bounds.len() - 1 <= max_lines)?;

    let mut counts = vec![0; bounds.len() - 1];
    for step in latencies.iter_recorded() {
        counts[bucket_of(&bounds, step.value_iterated_to())] += step.count_at_value();
    }

    let highest = *counts.iter().max()?;
    let columns = screen
        .width()
        .saturating_sub(LABEL_COLUMNS)
        .clamp(1, MAX_BAR_COLUMNS);
    let marks = [("p50", 0.5), ("p99", 0.99)]
        .map(|(name, quantile)| (name, bucket_of(&bounds, latencies.value_at_quantile(quantile))));

    let mut text = String::new();
    for (bucket, count) in counts.into_iter().enumerate() {
        let [from, to] = [bounds[bucket], bounds[bucket + 1]].map(bound_text);
        let bar = bar(columns as f64 * count as f64 / highest as f64, screen.unicode);
        let bar = screen.paint(CYAN, &format!("{bar:<columns$}"));
        let share = percent(count as f64 / latencies.len() as f64);

        text += &format!("    {from:>6} - {to:>6}  {bar} {share:>8}");
        for (name, _) in marks.iter().filter(|(_, marked)| *marked == bucket) {
            text += &format!(" {}", screen.paint(BOLD, name));
        }
        text.push('\n');
    }

    Some(text)
}

/// The bounds of the buckets in nanoseconds. The buckets below p1 are merged into one, and so are those above
/// the quantile `tail`, because a few outliers would otherwise take up most of the lines.
fn bucket_bounds(latencies: &Histogram<u64>, (factor, tenths): (u64, &[u64]), tail: f64) -> Vec<u64> {
    let powers = std::iter::successors(Some(1_u64), |power| power.checked_mul(factor));
    let steps = powers.flat_map(|power| tenths.iter().map(move |tenth| power.saturating_mul(*tenth) / 10));
    let mut scale: Vec<u64> = [0].into_iter().chain(steps).collect();
    scale.dedup();

    let [first, low, high, last] =
        [0.0, 0.01, tail, 1.0].map(|quantile| bucket_of(&scale, latencies.value_at_quantile(quantile)));

    let indices = [first].into_iter().chain(low..=high + 1).chain([last + 1]);
    let mut bounds: Vec<u64> = indices.map(|index| scale[index]).collect();
    bounds.dedup();
    bounds
}

/// The index of the bucket that contains `value`. A bucket includes its lower bound.
fn bucket_of(bounds: &[u64], value: u64) -> usize {
    bounds[1..bounds.len() - 1].partition_point(|bound| *bound <= value)
}

/// Formats a bound without trailing zeros: `2 ms`, `1.5 us`.
fn bound_text(bound: u64) -> String {
    let text = nanos(bound as f64);
    text.replace(".00 ", " ")
        .replace(".0 ", " ")
        .replace(".50 ", ".5 ")
}

/// Draws a bar of `length` columns. Any length above zero is visible.
fn bar(length: f64, unicode: bool) -> String {
    const EIGHTHS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];

    let eighths = (8.0 * length).ceil() as usize;
    match (unicode, eighths) {
        (true, _) => "█".repeat(eighths / 8) + EIGHTHS[eighths % 8],
        (false, 1..4) => "|".to_owned(),
        (false, _) => "#".repeat((eighths + 4) / 8),
    }
}
