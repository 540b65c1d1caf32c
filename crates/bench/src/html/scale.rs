//! The axes of a [`LinePlot`](super::LinePlot): what they measure, and where they put a value.

use super::{
    axis::{Tick, round_step, without_trailing_zeros},
    text::{NO_BREAK, escape, latency, percent, quantity},
};

/// Values beyond this range are drawn at its ends, which keeps the number of labels small.
const MIN_VALUE: f64 = 1e-9;
const MAX_VALUE: f64 = 1e18;
/// A narrow screen has room for this many labels of a horizontal axis.
const MAX_NARROW_LABELS: usize = 5;

/// An axis of a [`LinePlot`](super::line_plot::LinePlot). It is linear and starts at zero, unless it is made
/// [`logarithmic`](Self::logarithmic).
#[derive(Clone, Debug)]
#[must_use]
pub struct Axis {
    title: String,
    /// Formats a value as HTML.
    format: fn(f64) -> String,
    is_logarithmic: bool,
}

impl Axis {
    /// An axis of numbers, such as entries or requests a second.
    pub fn count(title: &str) -> Self {
        Self::new(title, quantity)
    }

    /// An axis of shares from 0 to 1, which are shown in percent.
    pub fn share(title: &str) -> Self {
        Self::new(title, |share| match share {
            0.0..0.001 => format!("{}{NO_BREAK}%", quantity(100.0 * share)),
            _ => percent(share).replace(' ', NO_BREAK),
        })
    }

    /// An axis of sizes in bytes.
    pub fn bytes(title: &str) -> Self {
        // Decimal units, because the labels are at round decimal numbers.
        Self::new(title, |bytes| match quantity(bytes) {
            with_prefix if with_prefix.contains(NO_BREAK) => format!("{with_prefix}B"),
            number => format!("{number}{NO_BREAK}B"),
        })
    }

    /// An axis of times in nanoseconds.
    pub fn nanoseconds(title: &str) -> Self {
        Self::new(title, latency)
    }

    /// Gives equal ratios equal distances. Zero is drawn at the start of the axis.
    pub fn logarithmic(mut self) -> Self {
        self.is_logarithmic = true;
        self
    }

    fn new(title: &str, format: fn(f64) -> String) -> Self {
        Self {
            title: title.to_owned(),
            format,
            is_logarithmic: false,
        }
    }

    /// The text beside the axis, as HTML.
    pub(super) fn heading(&self) -> String {
        let scale = if self.is_logarithmic { ", logarithmic" } else { "" };
        escape(&self.title) + scale
    }

    /// `hit rate 52 %`, as HTML.
    pub(super) fn describe(&self, value: f64) -> String {
        format!("{} {}", escape(&self.title), (self.format)(value))
    }
}

/// An axis with its range, which begins and ends at round numbers.
pub(super) struct Scale<'a> {
    axis: &'a Axis,
    start: f64,
    end: f64,
}

impl<'a> Scale<'a> {
    /// A range that has all `values`.
    pub(super) fn over(axis: &'a Axis, values: impl Iterator<Item = f64>) -> Self {
        let positive: Vec<_> = values
            .filter(|value| *value > 0.0)
            .map(|value| value.clamp(MIN_VALUE, MAX_VALUE))
            .collect();
        let min = positive.iter().copied().reduce(f64::min).unwrap_or(1.0);
        let max = positive.iter().copied().reduce(f64::max).unwrap_or(1.0);

        let (start, end) = if axis.is_logarithmic {
            let start = round_numbers().rfind(|round| *round <= min).unwrap_or(min);
            (start, round_step(max.max(2.0 * start)))
        } else {
            let step = linear_step(max);
            // The small term keeps a rounding error from adding a step.
            (0.0, step * (max / step - 1e-9).ceil())
        };

        Self { axis, start, end }
    }

    /// Where `value` lies, from 0 to 1.
    pub(super) fn share(&self, value: f64) -> f64 {
        let share = if self.axis.is_logarithmic {
            (value / self.start).ln() / (self.end / self.start).ln()
        } else {
            value / self.end
        };
        share.clamp(0.0, 1.0)
    }

    /// The labels, whose positions are shares.
    pub(super) fn ticks(&self) -> Vec<Tick> {
        let values = self.labelled_values();
        let narrow_stride = values.len().div_ceil(MAX_NARROW_LABELS);

        let ticks = values.iter().enumerate().map(|(index, value)| Tick {
            position: self.share(*value),
            label: without_trailing_zeros(&(self.axis.format)(*value)),
            is_minor: index % narrow_stride != 0,
        });
        ticks.collect()
    }

    fn labelled_values(&self) -> Vec<f64> {
        if !self.axis.is_logarithmic {
            let step = linear_step(self.end);
            let steps = (self.end / step + 1e-9) as u32;
            return (0..=steps).map(|index| f64::from(index) * step).collect();
        }

        // Over many decades, only every third round number is labelled: the powers of ten.
        let stride = if self.end / self.start > 500.0 { 3 } else { 1 };
        let range = 0.999 * self.start..=1.001 * self.end;
        let values = round_numbers().step_by(stride);
        values.filter(|value| range.contains(value)).collect()
    }
}

/// The distance between the labels of a linear axis that reaches `max`.
fn linear_step(max: f64) -> f64 {
    round_step(max / 5.0)
}

/// .. 0.5, 1, 2, 5, 10 .., from [`MIN_VALUE`] to beyond [`MAX_VALUE`].
fn round_numbers() -> impl DoubleEndedIterator<Item = f64> {
    (-9..=18).flat_map(|decade| [1.0, 2.0, 5.0].map(|step| step * 10_f64.powi(decade)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(axis: &Axis, values: &[f64]) -> String {
        let ticks = Scale::over(axis, values.iter().copied()).ticks();
        let labels: Vec<_> = ticks.iter().map(|tick| tick.label.as_str()).collect();
        labels.join(" ").replace(NO_BREAK, "")
    }

    #[test]
    fn labels_are_round_numbers_around_the_values() {
        assert_eq!(labels(&Axis::share(""), &[0.3, 0.75]), "0% 20% 40% 60% 80%");
        assert_eq!(
            labels(&Axis::bytes("").logarithmic(), &[700.0, 3e3]),
            "500B 1kB 2kB 5kB"
        );
        assert_eq!(
            labels(&Axis::nanoseconds("").logarithmic(), &[3e4, 9e7]),
            "100us 1ms 10ms 100ms"
        );
    }

    #[test]
    fn small_numbers_have_distinct_labels() {
        for (axis, max, expected) in [
            (Axis::count(""), 0.006, "0 0.002 0.004 0.006"),
            (Axis::count(""), 0.15, "0 0.05 0.1 0.15"),
            (Axis::count(""), 3e3, "0 1k 2k 3k"),
            (Axis::bytes(""), 0.006, "0B 0.002B 0.004B 0.006B"),
            (Axis::share(""), 0.000_06, "0% 0.002% 0.004% 0.006%"),
            (Axis::share(""), 0.006, "0% 0.2% 0.4% 0.6%"),
        ] {
            assert_eq!(labels(&axis, &[max]), expected);
        }

        let logarithmic = Axis::count("").logarithmic();
        assert_eq!(labels(&logarithmic, &[1e-4, 0.1]), "0.0001 0.001 0.01 0.1");
    }

    #[test]
    fn every_value_is_placed_within_the_axis() {
        for axis in [Axis::count(""), Axis::count("").logarithmic()] {
            for values in [&[][..], &[0.0], &[5.0], &[1e-300, 1e300], &[f64::MAX]] {
                let scale = Scale::over(&axis, values.iter().copied());

                assert!((2..30).contains(&scale.ticks().len()), "{axis:?} {values:?}");
                for value in values {
                    assert!((0.0..=1.0).contains(&scale.share(*value)), "{axis:?} {value}");
                }
            }
        }
    }
}
