//! Chooses the rates at which a row is run, in order to find the highest one that meets a goal.
//!
//! The search first climbs a *ladder* of rates up to the throughput at full load, and then halves the gap
//! above the best rate that held. It climbs the whole ladder, also past a miss: the plot needs the points,
//! and one stall of the machine at a low rate must not end the search there.

/// The rates of the ladder, as shares of the throughput at full load.
const LADDER: [f64; 5] = [1.0 / 16.0, 1.0 / 8.0, 1.0 / 4.0, 1.0 / 2.0, 1.0];
/// If no rate of the ladder holds, these shares are tried.
const BELOW_LADDER: [f64; 2] = [1.0 / 64.0, 1.0 / 256.0];
/// The factor by which the rate rises while none has missed.
const RAISE: f64 = 1.5;
/// The search ends when a rate that missed is at most this factor above the best one.
const PRECISION: f64 = 1.13;

/// The number of runs if the result lies within the ladder.
pub(in crate::compare) const USUAL_STEPS: usize = LADDER.len() + 3;
const MAX_STEPS: usize = 14;

/// The state of a search. Rates are in units of work a second.
pub(in crate::compare) struct Search {
    at_full_load: f64,
    held: Vec<f64>,
    missed: Vec<f64>,
}

impl Search {
    pub(in crate::compare) const fn new(at_full_load: f64) -> Self {
        Self {
            at_full_load,
            held: Vec::new(),
            missed: Vec::new(),
        }
    }

    /// The rate to run next; `None` if the search has ended.
    pub(in crate::compare) fn next_rate(&self) -> Option<f64> {
        if self.held.len() + self.missed.len() >= MAX_STEPS {
            return None;
        }
        if let Some(rate) = self.first_untried(&LADDER) {
            return Some(rate);
        }

        let Some(best) = self.held.iter().copied().reduce(f64::max) else {
            return self.first_untried(&BELOW_LADDER);
        };

        let missed_above = self.missed.iter().copied().filter(|rate| *rate > best);
        let rate = match missed_above.reduce(f64::min) {
            None => RAISE * best,
            Some(missed) if missed <= PRECISION * best => return None,
            Some(missed) => (best * missed).sqrt(),
        };
        Some(round_rate(rate)).filter(|rate| self.is_untried(*rate))
    }

    pub(in crate::compare) fn record(&mut self, rate: f64, has_held: bool) {
        if has_held {
            self.held.push(rate);
        } else {
            self.missed.push(rate);
        }
    }

    fn first_untried(&self, shares: &[f64]) -> Option<f64> {
        let mut rates = shares.iter().map(|share| round_rate(share * self.at_full_load));
        rates.find(|rate| self.is_untried(*rate))
    }

    fn is_untried(&self, rate: f64) -> bool {
        !self.held.contains(&rate) && !self.missed.contains(&rate)
    }
}

/// Rounds to a whole number with two significant digits, within the range of `--rate`.
pub(in crate::compare) fn round_rate(rate: f64) -> f64 {
    let rate = rate.clamp(1.0, 1e9);
    let step = 10_f64.powf((rate.log10().floor() - 1.0).max(0.0));
    (rate / step).round() * step
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The best rate that a search finds, and its number of runs.
    fn search(at_full_load: f64, holds: impl Fn(f64) -> bool) -> (Option<f64>, usize) {
        let mut search = Search::new(at_full_load);
        while let Some(rate) = search.next_rate() {
            assert!(search.is_untried(rate), "{rate} is run twice");
            search.record(rate, holds(rate));
        }

        let runs = search.held.len() + search.missed.len();
        (search.held.into_iter().reduce(f64::max), runs)
    }

    #[test]
    fn the_limit_is_found_below_within_and_above_the_ladder() {
        for limit in (200..120_000).step_by(137).map(f64::from) {
            let (best, runs) = search(43_210.0, |rate| rate <= limit);

            let best = best.unwrap();
            assert!(best <= limit && limit < PRECISION * best, "{best} for {limit}");
            if (2_700.0..43_000.0).contains(&limit) {
                assert!(runs <= USUAL_STEPS + 1, "{runs} runs for {limit}");
            }
        }
    }

    #[test]
    fn a_stall_at_a_low_rate_does_not_lower_the_result() {
        let steady = search(16_000.0, |rate| rate <= 10_000.0);
        let stalled = search(16_000.0, |rate| rate <= 10_000.0 && rate != 2_000.0);
        assert_eq!(stalled, steady);
    }

    #[test]
    fn the_search_ends_whatever_holds() {
        for at_full_load in [0.0, 0.3, 7.0, 1e4, 1e12] {
            assert_eq!(search(at_full_load, |_| false).0, None);

            let (best, runs) = search(at_full_load, |_| true);
            assert!(best.is_some() && runs <= MAX_STEPS, "{at_full_load}");
        }
    }
}
