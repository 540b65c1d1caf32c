//! Axes: they map figures to positions, and choose the labels.
//!
//! On an *axis of nines*, the percentiles 90, 99, 99.9 and so on have equal distances.

use super::text::{NO_BREAK, latency, quantile_name, quantity};

// Lengths of time in seconds.
const MINUTE: f64 = 60.0;
const HOUR: f64 = 60.0 * MINUTE;
const DAY: f64 = 24.0 * HOUR;

/// A label of an axis.
#[derive(Debug, PartialEq)]
pub(super) struct Tick {
    /// Its position: pixels from the top on a vertical axis, a share of the width on a horizontal one.
    pub(super) position: f64,
    pub(super) label: String,
    /// Hidden on narrow screens.
    pub(super) is_minor: bool,
}

/// A logarithmic axis of latencies, from `height` at the bottom to 0 at the top.
#[derive(Debug)]
pub(super) struct LatencyAxis {
    /// The decimal logarithm of the nanoseconds at the bottom.
    log_bottom: f64,
    /// The decimal logarithm of the nanoseconds at the top.
    log_top: f64,
    height: f64,
}

impl LatencyAxis {
    /// An axis that covers all of `values`. Zero is shown at the bottom, since it has no logarithm.
    pub(super) fn over(values: impl Iterator<Item = u64>, height: f64) -> Self {
        let mut min = u64::MAX;
        let mut max = 0;
        for value in values.filter(|value| *value > 0) {
            min = min.min(value);
            max = max.max(value);
        }

        // Without a positive value, show an arbitrary range.
        let (min, max) = if max == 0 { (1, 10) } else { (min, max) };
        // The axis runs from one round number to another, and spans a factor of at least 4.
        let bottom_ns = round_latencies().rfind(|ns| *ns <= min as f64).unwrap_or(1.0);
        let top_ns = round_latencies()
            .find(|ns| *ns >= max as f64 && *ns >= 4.0 * bottom_ns)
            .unwrap_or(f64::MAX);

        // Keep lines away from the edges.
        let margin = 0.03 * (top_ns / bottom_ns).log10();
        Self {
            log_bottom: bottom_ns.log10() - margin,
            log_top: top_ns.log10() + margin,
            height,
        }
    }

    /// The position in pixels from the top.
    pub(super) fn y(&self, ns: u64) -> f64 {
        self.y_of_log((ns as f64).log10())
    }

    fn y_of_log(&self, log_ns: f64) -> f64 {
        let share = (log_ns - self.log_bottom) / (self.log_top - self.log_bottom);
        self.height * (1.0 - share.clamp(0.0, 1.0))
    }

    /// Labels for each decade, and more of them if there are few decades.
    pub(super) fn ticks(&self) -> Vec<Tick> {
        let decades = self.log_top - self.log_bottom;
        let has_few_decades = decades < 2.6;

        round_latencies()
            .filter(|ns| (self.log_bottom..=self.log_top).contains(&ns.log10()))
            .filter(|ns| has_few_decades || is_power_of_ten(*ns))
            .map(|ns| Tick {
                position: self.y_of_log(ns.log10()),
                label: without_trailing_zeros(&latency(ns)),
                is_minor: false,
            })
            .collect()
    }
}

/// 1, 2, 5, 10, 20 .. nanoseconds, beyond the maximum of a `u64`.
fn round_latencies() -> impl DoubleEndedIterator<Item = f64> {
    (0..21).flat_map(|decade| [1.0, 2.0, 5.0].map(|step| step * 10_f64.powi(decade)))
}

fn is_power_of_ten(value: f64) -> bool {
    let log = value.log10();
    (log - log.round()).abs() < 1e-9
}

/// Changes `10.0 us` to `10 us`.
pub(super) fn without_trailing_zeros(figure: &str) -> String {
    let (digits, unit) = figure.split_once(NO_BREAK).unwrap_or((figure, ""));
    let digits = if digits.contains('.') {
        digits.trim_end_matches('0').trim_end_matches('.')
    } else {
        digits
    };

    if unit.is_empty() {
        digits.to_owned()
    } else {
        format!("{digits}{NO_BREAK}{unit}")
    }
}

/// A linear axis that starts at zero.
#[derive(Debug)]
pub(super) struct RateAxis {
    /// The rate at the top of the axis.
    top: f64,
    /// The difference between the rates of two labels.
    step: f64,
    height: f64,
}

impl RateAxis {
    pub(super) fn up_to(max: f64, height: f64) -> Self {
        // Without a usable maximum, the axis goes up to 1. The cap keeps the products below finite.
        let max = if max.is_finite() && max > 0.0 {
            max.min(1e300)
        } else {
            1.0
        };

        Self {
            // Leave 5% of room above the highest rate, and aim at four steps.
            top: 1.05 * max,
            step: round_step(max / 4.0),
            height,
        }
    }

    /// The position in pixels from the top.
    pub(super) fn y(&self, rate: f64) -> f64 {
        let share = if rate.is_finite() { rate / self.top } else { 0.0 };
        self.height * (1.0 - share.clamp(0.0, 1.0))
    }

    pub(super) fn ticks(&self) -> Vec<Tick> {
        let steps = (self.top / self.step).floor() as u32;
        (0..=steps)
            .map(|step| f64::from(step) * self.step)
            .map(|rate| Tick {
                position: self.y(rate),
                label: without_trailing_zeros(&quantity(rate)),
                is_minor: false,
            })
            .collect()
    }
}

/// The next number of the series 1, 2, 5, 10, 20 .. that is not below `value`. A tolerance of 0.1% keeps a
/// rounding error from selecting the following one.
pub(super) fn round_step(value: f64) -> f64 {
    let decade = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0]
        .map(|step| step * decade)
        .into_iter()
        .find(|step| *step >= value * 0.999)
        .unwrap_or(10.0 * decade)
}

/// Labels of a horizontal time axis that is `seconds` long.
pub(super) fn time_ticks(seconds: f64) -> Vec<Tick> {
    // The step gives at most about ten labels.
    let step = round_time_step(seconds / 10.0);
    let (unit_seconds, unit) = time_unit(step);

    let mut ticks = Vec::new();
    for index in 0..=11_u32 {
        let time = f64::from(index) * step;

        // A run that ends just before a round time still gets its label.
        if time <= seconds * 1.005 {
            ticks.push(Tick {
                position: (time / seconds).min(1.0),
                label: without_trailing_zeros(&format!("{:.2}{NO_BREAK}{unit}", time / unit_seconds)),
                is_minor: index % 2 == 1,
            });
        }
    }

    ticks
}

/// The first round time that is not below `min`, both in seconds.
fn round_time_step(min: f64) -> f64 {
    const CLOCK_STEPS: [f64; 14] = [
        30.0,
        MINUTE,
        2.0 * MINUTE,
        5.0 * MINUTE,
        10.0 * MINUTE,
        30.0 * MINUTE,
        HOUR,
        2.0 * HOUR,
        4.0 * HOUR,
        12.0 * HOUR,
        DAY,
        2.0 * DAY,
        5.0 * DAY,
        10.0 * DAY,
    ];

    // Up to 20 s, decimal steps look round. Longer ones follow the units of a clock.
    if min <= 20.0 {
        return round_step(min);
    }

    match CLOCK_STEPS.into_iter().find(|step| *step >= min) {
        Some(step) => step,
        None => DAY * round_step(min / DAY),
    }
}

/// The unit for labels that are `step` seconds apart: its length in seconds, and its symbol.
fn time_unit(step: f64) -> (f64, &'static str) {
    match step {
        DAY.. => (DAY, "d"),
        HOUR.. => (HOUR, "h"),
        MINUTE.. => (MINUTE, "min"),
        0.1.. => (1.0, "s"),
        1e-4.. => (1e-3, "ms"),
        _ => (1e-6, "us"),
    }
}

/// Labels of a horizontal axis of nines that is `axis_nines` long: with 3, it ends at p99.9.
pub(super) fn nines_ticks(axis_nines: f64) -> Vec<Tick> {
    // The quantile `q` has `-log10(1 - q)` nines: 0.3 for the median.
    let nines_of_median = 2.0_f64.log10();
    let mut ticks = vec![Tick {
        position: nines_of_median / axis_nines,
        label: "p50".to_owned(),
        is_minor: axis_nines > 8.0,
    }];

    // On a long axis, a narrow screen fits only every other label.
    let is_crowded = axis_nines > 3.5;
    for nines in 1..=9 {
        if f64::from(nines) <= axis_nines + 1e-6 {
            ticks.push(Tick {
                position: f64::from(nines) / axis_nines,
                label: quantile_name(1.0 - 10_f64.powi(-nines)),
                is_minor: is_crowded && nines % 2 == 1,
            });
        }
    }

    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The labels, with `|` for the no-break space.
    fn labels(ticks: &[Tick]) -> Vec<String> {
        ticks
            .iter()
            .map(|tick| tick.label.replace(NO_BREAK, "|"))
            .collect()
    }

    #[test]
    fn latencies_are_labelled_in_decades_or_finer() {
        let axis = LatencyAxis::over([40, 900_000].into_iter(), 100.0);
        assert_eq!(
            labels(&axis.ticks()),
            ["100|ns", "1|us", "10|us", "100|us", "1|ms"]
        );

        let axis = LatencyAxis::over([1_200_000, 1_300_000].into_iter(), 100.0);
        assert_eq!(labels(&axis.ticks()), ["1|ms", "2|ms", "5|ms"]);
        assert!(axis.y(1_200_000) > axis.y(1_300_000));
    }

    #[test]
    fn every_latency_is_placed_within_the_axis() {
        for values in [vec![], vec![0], vec![1], vec![0, u64::MAX], vec![u64::MAX]] {
            let axis = LatencyAxis::over(values.iter().copied(), 100.0);
            for value in values.into_iter().chain([0, 1, u64::MAX]) {
                assert!((0.0..=100.0).contains(&axis.y(value)), "{axis:?} {value}");
            }
            assert!((2..30).contains(&axis.ticks().len()), "{axis:?}");
        }
    }

    #[test]
    fn rates_have_round_labels() {
        assert_eq!(
            labels(&RateAxis::up_to(2_400_000.0, 90.0).ticks()),
            ["0", "1|M", "2|M"]
        );

        for max in [0.0, 1e-9, 0.7, 999.0, 1e300, f64::NAN, f64::INFINITY] {
            let axis = RateAxis::up_to(max, 90.0);
            assert!((2..=5).contains(&axis.ticks().len()), "{axis:?}");
            assert!((0.0..=90.0).contains(&axis.y(max)), "{axis:?}");
        }
    }

    #[test]
    fn times_have_round_labels() {
        assert_eq!(labels(&time_ticks(10.0))[..3], ["0|s", "1|s", "2|s"]);
        assert_eq!(labels(&time_ticks(0.004))[..3], ["0|ms", "0.5|ms", "1|ms"]);
        assert_eq!(labels(&time_ticks(1_000.0))[..3], ["0|min", "2|min", "4|min"]);
        assert_eq!(labels(&time_ticks(86_400.0))[..3], ["0|h", "4|h", "8|h"]);

        for seconds in [1e-6, 0.1, 1.0, 59.0, 61.0, 250.0, 3_601.0, 2.6e6, 1e9] {
            assert!((3..=12).contains(&time_ticks(seconds).len()), "{seconds}");
        }
    }

    #[test]
    fn nines_are_labelled_as_percentiles() {
        assert_eq!(
            labels(&nines_ticks(4.0)),
            ["p50", "p90", "p99", "p99.9", "p99.99"]
        );
        assert_eq!(nines_ticks(9.0).last().unwrap().label, "p99.9999999");
    }
}
