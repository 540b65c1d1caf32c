//! Measures the worst burst: the most grants that one key received within a window of time.
//!
//! This is where the algorithms differ for one quota. A fixed window can admit twice its quota around a
//! border, a token bucket its burst plus its refill, and a queue never more than its rate.
//!
//! Like an invariant, it covers the warm-up too: the key has its whole quota only at the start.

use std::{collections::VecDeque, time::Duration};

use bench::{Fact, Label, Measurement};
use clock::Time;
use parking_lot::Mutex;
use rate_limiter::Limit;

/// A window is counted in this many slots of time, which bounds the memory.
const SLOTS: u64 = 1_000;

/// The grants of the busiest key, in windows of one period of the quota and of a tenth of it.
#[derive(Debug)]
pub(crate) struct WorstBurst {
    period: Duration,
    windows: Mutex<[Window; 2]>,
}

/// A sliding window that remembers its highest count.
#[derive(Debug)]
struct Window {
    slot_nanos: u64,
    /// The slots in the window that have grants, oldest first.
    slots: VecDeque<Slot>,
    count: u64,
    max_count: u64,
}

#[derive(Debug)]
struct Slot {
    /// Counted from the start of the clock.
    index: u64,
    grants: u64,
}

impl WorstBurst {
    pub(crate) fn new(limit: &Limit) -> Self {
        let period = shortest_period(limit);
        let windows = [Window::new(period), Window::new(period / 10)];

        Self {
            period,
            windows: Mutex::new(windows),
        }
    }

    /// The worst burst that `limit` may admit, which for most algorithms is more than the quota.
    pub(crate) fn max_of(limit: &Limit) -> u64 {
        // Two grants that are exactly a period apart are not in the same window.
        let span = shortest_period(limit).saturating_sub(Duration::from_nanos(1));
        u64::try_from(limit.max_within(span)).unwrap_or(u64::MAX)
    }

    /// Counts a request that may go ahead at the time `at`.
    pub(crate) fn grant(&self, at: Time) {
        for window in &mut *self.windows.lock() {
            window.add(at);
        }
    }

    fn max_counts(&self) -> [u64; 2] {
        self.windows.lock().each_ref().map(|window| window.max_count)
    }

    /// The result as a line of the report.
    pub(crate) fn fact(&self) -> Fact {
        let [in_period, in_tenth] = self.max_counts();
        let period = self.period;
        let value = format!(
            "{in_period} grants of the busiest key within {period:?}, {in_tenth} within {:?}",
            period / 10
        );

        Fact::new(Label::new("worst_burst", "worst burst"), value)
    }

    /// The result as numbers, by which runs are compared.
    pub(crate) fn measures(&self) -> [Measurement; 2] {
        let [in_period, in_tenth] = self.max_counts();
        [
            Measurement::count("worst_burst", "worst burst in a period", in_period),
            Measurement::count(
                "worst_short_burst",
                "worst burst in a tenth of a period",
                in_tenth,
            ),
        ]
    }
}

impl Window {
    fn new(length: Duration) -> Self {
        let nanos = u64::try_from(length.as_nanos()).unwrap_or(u64::MAX);
        Self {
            slot_nanos: (nanos / SLOTS).max(1),
            slots: VecDeque::new(),
            count: 0,
            max_count: 0,
        }
    }

    fn add(&mut self, at: Time) {
        let index = at.as_nanos() / self.slot_nanos;

        // Workers report slightly out of order; a late grant counts for the newest slot.
        match self.slots.back_mut() {
            Some(newest) if newest.index >= index => newest.grants += 1,
            _ => self.slots.push_back(Slot { index, grants: 1 }),
        }
        self.count += 1;

        while let Some(oldest) = self.slots.pop_front_if(|oldest| oldest.index + SLOTS <= index) {
            self.count -= oldest.grants;
        }

        self.max_count = self.max_count.max(self.count);
    }
}

/// A limit may combine several quotas. The shortest period counts.
fn shortest_period(limit: &Limit) -> Duration {
    let periods = limit.parts().map(|part| part.quota().period());
    periods.min().unwrap_or_default()
}

#[test]
fn a_burst_across_the_border_of_two_periods_counts_as_one() {
    let limit = Limit::token_bucket("10/s".parse().unwrap()).unwrap();
    let burst = WorstBurst::new(&limit);
    for (millis, grants) in [(900, 10), (1_050, 10), (2_050, 15)] {
        for _ in 0..grants {
            burst.grant(Time::from_nanos(millis * 1_000_000));
        }
    }

    // One second holds the first two bursts, which are 150 ms apart. A tenth holds only one, of which the
    // last is the largest.
    assert_eq!(burst.max_counts(), [20, 15]);
}
