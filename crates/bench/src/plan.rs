//! The due times of operations in an open loop: a rate, the spacing of arrivals, and a profile over time.
//!
//! In an open loop, an operation starts at its due time, whether or not earlier ones have ended. A due time
//! is found in two steps. The spacing gives a position on a scale that counts operations: 0, 1, 2 and so on,
//! or sums of random gaps. The profile then maps that position to a time.

use std::{error, f64::consts::TAU, fmt, str::FromStr};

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
    due_count: f64,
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
            due_count: 0.0,
        }
    }

    /// The time in seconds at which `due_count` operations are due: the inverse of the integral of the rate.
    fn time_of(&self, due_count: f64) -> f64 {
        match self.shape {
            Shape::Flat => due_count / self.rate,
            Shape::Ramp { seconds } => {
                // The rate rises linearly, so the ramp has half as many operations as the full rate would
                // give.
                let in_ramp = self.rate * seconds / 2.0;
                if due_count <= in_ramp {
                    (2.0 * due_count * seconds / self.rate).sqrt()
                } else {
                    seconds + (due_count - in_ramp) / self.rate
                }
            }
            Shape::Sine { swing, period } => {
                // `due_count_at` is the integral of the rate, and has no closed inverse. It is strictly
                // increasing, and runs ahead of a flat rate by at most `2 * swing * period / TAU` seconds. So
                // the time is found by bisection in that range.
                let due_count_at =
                    |t: f64| self.rate * (t + swing * period / TAU * (1.0 - (TAU * t / period).cos()));

                let mean = due_count / self.rate;
                let mut low = (mean - 2.0 * swing * period / TAU).max(0.0);
                let mut high = mean;

                for _ in 0..64 {
                    let middle = f64::midpoint(low, high);
                    if due_count_at(middle) < due_count {
                        low = middle;
                    } else {
                        high = middle;
                    }
                }

                high
            }
        }
    }
}

impl Iterator for Schedule {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let due_count = match self.plan.arrivals {
            Arrivals::Constant => self.index as f64,
            Arrivals::Poisson => {
                // The logarithm is not positive, so this adds an exponentially distributed gap.
                self.due_count -= (1.0 - self.rng.unit()).ln();
                self.due_count
            }
        };

        self.index += 1;
        Some((self.plan.time_of(due_count) * 1e9) as u64)
    }
}

impl FromStr for Arrivals {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Self, PlanError> {
        let known = [("constant", Self::Constant), ("poisson", Self::Poisson)];
        let known = known
            .into_iter()
            .find(|(name, _)| is_name(text, name))
            .map(|(_, arrivals)| arrivals);

        known.ok_or_else(|| {
            PlanError(format!(
                "{text:?} is not a distribution of arrivals; use constant or poisson"
            ))
        })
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
                "{text:?} is not a rate profile; use flat, ramp:SECONDS or sine:SWING:SECONDS (swing from 0 to below 1)"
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

impl error::Error for PlanError {}

#[cfg(test)]
mod tests {
    use super::*;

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
            .windows(2)
            .map(|pair| (pair[1] - pair[0]) as f64 / 1e6)
            .collect();
        let mean = gaps.iter().sum::<f64>() / gaps.len() as f64;
        let variance = gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / gaps.len() as f64;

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
