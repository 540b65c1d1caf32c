//! Measures the worst burst: the most grants that one key received within a window of time.
//!
//! This is where the algorithms differ for one quota. A fixed window can admit twice its quota around a
//! border, a token bucket its burst plus its refill, and a queue never more than its rate.
//!
//! A worker sees when a reply arrives, but not when it was decided. Late replies can bunch with punctual ones,
//! so that more arrive within a period than the limiter may grant in one. The worst burst leaves such an excess
//! out, and the report has it as a figure of its own. An excess that latency cannot explain breaks an invariant.
//!
//! Like an invariant, it covers the warm-up too: the key has its whole quota only at the start.

use std::time::Duration;

use bench::{Fact, Label, Measurement};
use clock::Time;
use parking_lot::Mutex;
use rate_limiter::Limit;

use crate::window::Window;

/// The id of the measure that counts grants by the arrival of their replies.
pub(crate) const WITH_LATENCY: &str = "worst_burst_with_latency";

/// Stores round their times, and the clock of a server runs at a slightly different speed.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(2);

/// The grants of the busiest key, in windows of one period of the quota and of a tenth of it.
#[derive(Debug)]
pub(crate) struct WorstBurst {
    period: Duration,
    /// See [`max_of`](Self::max_of).
    max: u64,
    windows: Mutex<Windows>,
}

#[derive(Debug)]
struct Windows {
    /// The requests that could go ahead within a period.
    period: Window,
    /// The same for a tenth of a period.
    tenth: Window,
    /// The grants that were certainly decided within a period.
    decided: Window,
}

impl WorstBurst {
    pub(crate) fn new(limit: &Limit) -> Self {
        let period = shortest_period(limit);
        let windows = Windows {
            period: Window::new(period),
            tenth: Window::new(period / 10),
            decided: Window::new(period),
        };

        Self {
            period,
            max: Self::max_of(limit),
            windows: Mutex::new(windows),
        }
    }

    /// The worst burst that `limit` may admit, which for most algorithms is more than the quota.
    pub(crate) fn max_of(limit: &Limit) -> u64 {
        // Two grants that are exactly a period apart are not in the same window.
        let span = shortest_period(limit).saturating_sub(Duration::from_nanos(1));
        u64::try_from(limit.max_within(span)).unwrap_or(u64::MAX)
    }

    /// Counts a grant that was decided between `asked` and `answered`. A queue admits a request for later, so
    /// it may go ahead only after its `delay`.
    pub(crate) fn grant(&self, asked: Time, answered: Time, delay: Duration) {
        let mut windows = self.windows.lock();
        windows.period.add(answered + delay, 1);
        windows.tenth.add(answered + delay, 1);
        windows.decided.add_between(asked, answered + CLOCK_TOLERANCE, 1);
    }

    /// The grants that were certainly decided within one period, if they are more than the limit allows.
    pub(crate) fn violation(&self) -> Option<u64> {
        let decided = self.windows.lock().decided.max_count();
        (decided > self.max).then_some(decided)
    }

    /// The worst burst in a period, the same with latency, and the worst in a tenth of a period.
    fn counts(&self) -> [u64; 3] {
        let violation = self.violation();
        let windows = self.windows.lock();

        let with_latency = windows.period.max_count();
        let in_period = violation.unwrap_or(with_latency.min(self.max));
        [in_period, with_latency, windows.tenth.max_count().min(in_period)]
    }

    /// The result as a line of the report.
    pub(crate) fn fact(&self) -> Fact {
        let [in_period, with_latency, in_tenth] = self.counts();
        let period = self.period;
        let mut value = format!(
            "{in_period} grants of the busiest key within {period:?}, {in_tenth} within {:?}",
            period / 10
        );
        if with_latency > in_period {
            value += &format!("; latency bunched their replies to {with_latency}");
        }

        Fact::new(Label::new("worst_burst", "worst burst"), value)
    }

    /// The result as numbers, by which runs are compared.
    pub(crate) fn measures(&self) -> [Measurement; 3] {
        let [in_period, with_latency, in_tenth] = self.counts();
        [
            Measurement::count("worst_burst", "worst burst in a period", in_period),
            Measurement::count(WITH_LATENCY, "worst burst with latency", with_latency),
            Measurement::count(
                "worst_short_burst",
                "worst burst in a tenth of a period",
                in_tenth,
            ),
        ]
    }
}

/// A limit may combine several quotas. The shortest period counts.
pub(crate) fn shortest_period(limit: &Limit) -> Duration {
    let periods = limit.parts().map(|part| part.quota().period());
    periods.min().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts groups of grants, each with the milliseconds at which they were asked for and answered.
    fn measure(limit: &str, groups: &[(u64, u64, u32)]) -> WorstBurst {
        let time = |millis| Time::from_nanos(millis * 1_000_000);
        let burst = WorstBurst::new(&limit.parse().unwrap());
        for &(asked, answered, grants) in groups {
            for _ in 0..grants {
                burst.grant(time(asked), time(answered), Duration::ZERO);
            }
        }
        burst
    }

    #[test]
    fn a_burst_across_the_border_of_two_periods_counts_as_one() {
        let burst = measure("10/s", &[(900, 900, 10), (1_050, 1_050, 10), (2_050, 2_050, 15)]);

        // One second holds the first two bursts, which are 150 ms apart. A tenth holds only one, of which the
        // last is the largest.
        assert_eq!(burst.counts(), [20, 20, 15]);
    }

    #[test]
    fn late_replies_are_no_violation() {
        let groups = [(0, 1, 46), (0, 30, 4), (1_000, 1_001, 50)];
        let burst = measure("50/s sliding-window-log", &groups);

        assert_eq!((burst.counts(), burst.violation()), ([50, 54, 50], None));
    }

    #[test]
    fn an_excess_that_latency_cannot_explain_is_a_violation() {
        let groups = [(0, 1, 46), (20, 30, 4), (1_000, 1_001, 50)];
        let burst = measure("50/s sliding-window-log", &groups);

        assert_eq!((burst.counts(), burst.violation()), ([54, 54, 50], Some(54)));
    }
}
