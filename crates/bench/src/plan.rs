//! The due times of operations in an open loop: a rate, the spacing of arrivals, and a profile over time.
//!
//! In an open loop, an operation starts at its due time, whether or not earlier ones have ended. A due time
//! is found in two steps. The spacing gives a position on a scale that counts operations: 0, 1, 2 and so on,
//! or sums of random gaps. The profile then maps that position to a time.

use std::{error, f64::consts::TAU, fmt, str::FromStr};

use backends::{__private::quote, RetryClass};

use crate::{
    Rng,
    format::{is_name, name_and_numbers},
};

/// The due times of operations in an open loop, which are decided before the run.
///
/// Late responses do not slow the plan down, just as independent users do not wait for each other. Latency
/// counts from the time when an operation was due, so a stall affects every operation that it delayed (G.
/// Tene, "How not to measure latency", 2013: coordinated omission).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Plan {
    /// Operations a second.
    pub rate: f64,
    /// The spacing of operations.
    pub arrivals: Arrivals,
    /// How the rate changes over the run.
    pub shape: Shape,
}

/// The spacing of operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Arrivals {
    /// Equal gaps.
    #[default]
    Constant,
    /// Exponential gaps, like the requests of independent users.
    Poisson,
}

/// How the rate changes over the run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Shape {
    /// The rate is constant.
    #[default]
    Flat,
    /// The rate rises from zero over this many seconds, and is then constant.
    Ramp {
        /// Seconds until the rate is reached.
        seconds: f64,
    },
    /// The rate oscillates like a sine.
    Sine {
        /// The amplitude as a fraction of the rate, from 0 to just below 1.
        swing: f64,
        /// The period in seconds.
        period: f64,
    },
}

/// Iterates over the due times of a [`Plan`], in nanoseconds from the start.
#[derive(Clone, Debug)]
pub struct Schedule {
    plan: Plan,
    rng: Rng,
    /// The number of due times returned so far.
    index: u64,
    /// With Poisson arrivals, the position of the last operation: the sum of all gaps, each with a mean of 1.
    position: f64,
}

impl Plan {
    /// The infinite sequence of due times for `seed`.
    #[must_use]
    pub const fn schedule(&self, seed: u64) -> Schedule {
        Schedule {
            plan: *self,
            // No operation has this index, so the gaps are independent of all inputs.
            rng: Rng::new(seed, u64::MAX),
            index: 0,
            position: 0.0,
        }
    }

    /// The time in seconds at which `position` operations are due: the inverse of the integral of the rate.
    fn time_of(&self, position: f64) -> f64 {
        match self.shape {
            Shape::Flat => position / self.rate,
            Shape::Ramp { seconds } => {
                // The rate rises linearly, so the ramp has half as many operations as the full rate would
                // give.
                let operations_in_ramp = self.rate * seconds / 2.0;
                if position <= operations_in_ramp {
                    (2.0 * position * seconds / self.rate).sqrt()
                } else {
                    seconds + (position - operations_in_ramp) / self.rate
                }
            }
            Shape::Sine { swing, period } => self.time_on_sine(position, swing, period),
        }
    }

    /// The integral of a sine-shaped rate has no closed inverse. It is strictly increasing, so bisection
    /// finds the time.
    fn time_on_sine(&self, position: f64, swing: f64, period: f64) -> f64 {
        // At time t, the position is `rate * (t + lead)`, where the lead is between zero and twice
        // `mean_lead` seconds. That gives the bounds of the search.
        let mean_lead = swing * period / TAU;
        let time_at_flat_rate = position / self.rate;
        let mut low = (time_at_flat_rate - 2.0 * mean_lead).max(0.0);
        let mut high = time_at_flat_rate;

        // 64 halvings exhaust the precision of an `f64`.
        for _ in 0..64 {
            let middle = f64::midpoint(low, high);
            let lead = mean_lead * (1.0 - (TAU * middle / period).cos());
            let position_at_middle = self.rate * (middle + lead);

            if position_at_middle < position {
                low = middle;
            } else {
                high = middle;
            }
        }

        high
    }
}

impl Iterator for Schedule {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let position = match self.plan.arrivals {
            Arrivals::Constant => self.index as f64,
            Arrivals::Poisson => {
                // An exponentially distributed gap with a mean of 1.
                let gap = -(1.0 - self.rng.unit()).ln();
                self.position += gap;
                self.position
            }
        };

        self.index += 1;
        Some((self.plan.time_of(position) * 1e9) as u64)
    }
}

impl FromStr for Arrivals {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Self, PlanError> {
        if is_name(text, "constant") {
            Ok(Self::Constant)
        } else if is_name(text, "poisson") {
            Ok(Self::Poisson)
        } else {
            Err(PlanError(format!(
                "{} is not a distribution of arrivals; use constant or poisson",
                quote(text)
            )))
        }
    }
}

impl FromStr for Shape {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Self, PlanError> {
        let (name, numbers) = name_and_numbers(text);
        match (name.as_str(), numbers.as_slice()) {
            ("flat", []) => Ok(Self::Flat),
            ("ramp", &[seconds]) if seconds > 0.0 && seconds.is_finite() => Ok(Self::Ramp { seconds }),
            ("sine", &[swing, period])
                if (0.0..1.0).contains(&swing) && period > 0.0 && period.is_finite() =>
            {
                Ok(Self::Sine { swing, period })
            }
            _ => Err(PlanError(format!(
                "{} is not a rate profile; use flat, ramp:SECONDS or sine:SWING:SECONDS (swing from 0 to below 1)",
                quote(text)
            ))),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arrivals = match self.arrivals {
            Arrivals::Constant => "constant",
            Arrivals::Poisson => "poisson",
        };

        write!(f, "{}/s {arrivals}", self.rate)?;

        match self.shape {
            Shape::Flat => Ok(()),
            Shape::Ramp { seconds } => write!(f, " ramp:{seconds}"),
            Shape::Sine { swing, period } => write!(f, " sine:{swing}:{period}"),
        }
    }
}

/// The error for a text that is not a valid plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanError(String);

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl error::Error for PlanError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&RetryClass::Permanent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first `count` due times in nanoseconds, at 1,000 operations a second.
    fn due(arrivals: Arrivals, shape: &str, count: usize) -> Vec<u64> {
        let plan = Plan {
            rate: 1_000.0,
            arrivals,
            shape: shape.parse().unwrap(),
        };
        plan.schedule(1).take(count).collect()
    }

    #[test]
    fn constant_arrivals_do_not_drift() {
        let due = due(Arrivals::Constant, "flat", 1_000_001);
        assert_eq!(due[..3], [0, 1_000_000, 2_000_000]);
        assert_eq!(due[1_000_000], 1_000_000_000_000);
    }

    #[test]
    fn poisson_gaps_have_the_mean_and_the_spread_of_an_exponential() {
        let due = due(Arrivals::Poisson, "flat", 200_000);
        let gaps: Vec<f64> = due
            .array_windows()
            .map(|[time, next]| (next - time) as f64 / 1e6)
            .collect();
        let mean = gaps.iter().sum::<f64>() / gaps.len() as f64;
        let variance = gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / gaps.len() as f64;

        // The gaps are in milliseconds. An exponential distribution with the mean 1 has the variance 1.
        assert!((mean - 1.0).abs() < 0.01, "{mean}");
        assert!((variance - 1.0).abs() < 0.03, "{variance}");
    }

    #[test]
    fn shapes_follow_their_integral() {
        // In a ramp of ten seconds to 1,000/s, half of the operations of a constant rate are due.
        assert_eq!(due(Arrivals::Constant, "ramp:10", 5_001)[5_000], 10_000_000_000);
        // Whole periods of a sine give the mean rate.
        let after_two = due(Arrivals::Constant, "sine:0.5:1", 2_001)[2_000];
        assert!(after_two.abs_diff(2_000_000_000) < 10_000, "{after_two}");
    }

    #[test]
    fn due_times_never_go_back() {
        for shape in ["flat", "ramp:3", "sine:0.99:2"] {
            for arrivals in [Arrivals::Constant, Arrivals::Poisson] {
                assert!(due(arrivals, shape, 20_000).is_sorted(), "{shape} {arrivals:?}");
            }
        }
    }
}
