//! Compares every algorithm with a slow model that follows its definition in 128-bit arithmetic, and checks
//! properties of all valid quotas.

use std::{fmt::Debug, time::Duration};

use proptest::prelude::*;
use rate_limiter::{
    __private::{FixedWindow, LeakyBucketQueue, SlidingWindowCounter, SlidingWindowLog, TokenBucket},
    Decision, Quota,
    backend::{Rule, State},
};

/// The decision on a request of `cost` according to the definition.
trait Model {
    fn of(quota: &Quota, start: u64) -> Self;
    fn take(&mut self, now: u64, cost: u32) -> bool;
}

/// Counts in units of 1 / period token: first refills, then takes.
struct BucketModel {
    level: u128,
    at: u64,
    tokens: u128,
    period: u128,
    burst: u128,
}

impl Model for BucketModel {
    fn of(quota: &Quota, start: u64) -> Self {
        let tokens = u128::from(quota.tokens());
        let period = quota.period().as_micros();
        let burst = u128::from(quota.burst());

        Self {
            level: burst * period,
            at: start,
            tokens,
            period,
            burst,
        }
    }

    fn take(&mut self, now: u64, cost: u32) -> bool {
        self.level += u128::from(now - self.at) * self.tokens;
        self.level = self.level.min(self.burst * self.period);
        self.at = now;

        let cost = u128::from(cost) * self.period;
        let allowed = cost <= self.level;
        if allowed {
            self.level -= cost;
        }

        allowed
    }
}

/// All admitted requests, which is sufficient for all rules that look back.
struct History {
    admitted: Vec<(u64, u64)>,
    tokens: u64,
    period: u64,
}

impl History {
    fn of(quota: &Quota) -> Self {
        Self {
            admitted: Vec::new(),
            tokens: quota.tokens(),
            period: quota.period().as_micros() as u64,
        }
    }

    /// Tokens admitted from `from` to before `to`.
    fn between(&self, from: u64, to: u64) -> u64 {
        self.admitted
            .iter()
            .filter(|(at, _)| (from..to).contains(at))
            .map(|(_, cost)| cost)
            .sum()
    }

    fn admit(&mut self, now: u64, cost: u32, allowed: bool) -> bool {
        if allowed {
            self.admitted.push((now, u64::from(cost)));
        }
        allowed
    }
}

struct WindowModel(History);

impl Model for WindowModel {
    fn of(quota: &Quota, _start: u64) -> Self {
        Self(History::of(quota))
    }

    fn take(&mut self, now: u64, cost: u32) -> bool {
        let start = now / self.0.period * self.0.period;
        let taken = self.0.between(start, start + self.0.period);
        self.0.admit(now, cost, taken + u64::from(cost) <= self.0.tokens)
    }
}

struct CounterModel(History);

impl Model for CounterModel {
    fn of(quota: &Quota, _start: u64) -> Self {
        Self(History::of(quota))
    }

    fn take(&mut self, now: u64, cost: u32) -> bool {
        let History { tokens, period, .. } = self.0;
        let start = now / period * period;
        let taken = u128::from(self.0.between(start, start + period));
        let before = u128::from(self.0.between(start.saturating_sub(period), start));
        let left = u128::from(start + period - now);
        let weighted = (taken + u128::from(cost)) * u128::from(period) + before * left;

        self.0
            .admit(now, cost, weighted <= u128::from(tokens) * u128::from(period))
    }
}

struct LogModel(History);

impl Model for LogModel {
    fn of(quota: &Quota, _start: u64) -> Self {
        Self(History::of(quota))
    }

    fn take(&mut self, now: u64, cost: u32) -> bool {
        // Admitted less than a period ago.
        let taken = self.0.between((now + 1).saturating_sub(self.0.period), now + 1);
        self.0.admit(now, cost, taken + u64::from(cost) <= self.0.tokens)
    }
}

/// Quotas with the finest tick, which are counted exactly.
fn quotas(max_micros: u64) -> impl Strategy<Value = Quota> {
    let period = prop_oneof![Just(1), Just(1_000), Just(1_000_000), 1_u64..max_micros];
    (1_u64..=2_000, period).prop_filter_map("rate", |(tokens, micros)| {
        Quota::new(tokens, Duration::from_micros(micros)).ok()
    })
}

/// Pauses from zero to long idle times, often close to the period, and costs from one to more than the burst.
fn requests() -> impl Strategy<Value = Vec<(f64, u32)>> {
    let pause = prop_oneof![Just(0.0), 0.0..0.01, 0.0..0.5, 0.9..1.1, 0.0..10.0];
    let cost = prop_oneof![3 => Just(1_u32), 1 => 1_u32..1_500];
    prop::collection::vec((pause, cost), 1..150)
}

fn agrees<R: Rule, M: Model>(
    rule: &R,
    quota: &Quota,
    start: u64,
    requests: &[(f64, u32)],
) -> Result<(), TestCaseError> {
    let period = quota.period().as_micros() as f64;
    let mut model = M::of(quota, start);
    let mut state = R::State::default();

    let mut now = start;
    for (pause, cost) in requests {
        now += (pause * period) as u64;
        let before = state.clone();
        let peeked = rule.peek(&state, now, *cost);
        let decision = rule.take(&mut state, now, *cost);
        prop_assert_eq!(peeked.is_allowed(), decision.is_allowed());

        prop_assert_eq!(
            decision.is_allowed(),
            model.take(now, *cost),
            "cost {} at {}",
            cost,
            now
        );

        match decision {
            Decision::Allowed { remaining, .. } => prop_assert_eq!(rule.available(&state, now), remaining),
            Decision::NeverFits { burst } => prop_assert!(u64::from(*cost) > burst),
            Decision::Denied { retry_after } => {
                let wait = retry_after.as_micros() as u64;
                prop_assert!(wait > 0);
                prop_assert!(
                    !rule.peek(&before, now + wait - 1, *cost).is_allowed(),
                    "earlier than told"
                );
                prop_assert!(
                    rule.peek(&state, now + wait, *cost).is_allowed(),
                    "later than told"
                );
            }
        }

        // A key that may be evicted decides like a new one.
        let fresh = state.expires_at().max(now);
        prop_assert_eq!(
            rule.available(&state, fresh),
            rule.available(&R::State::default(), fresh)
        );
    }

    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(1_000)
    })]

    #[test]
    fn token_bucket(quota in quotas(3_600_000_000), burst in 1_u64..=1_000, requests in requests(), start in 0_u64..1 << 50) {
        let quota = quota.with_burst(burst).unwrap();
        agrees::<_, BucketModel>(&TokenBucket::new(&quota).unwrap(), &quota, start, &requests)?;
        agrees::<_, BucketModel>(&LeakyBucketQueue::new(&quota).unwrap(), &quota, start, &requests)?;
    }

    #[test]
    fn fixed_window(quota in quotas(3_600_000_000), requests in requests(), start in 0_u64..1 << 50) {
        agrees::<_, WindowModel>(&FixedWindow::new(&quota).unwrap(), &quota, start, &requests)?;
    }

    #[test]
    fn sliding_window_counter(quota in quotas(3_600_000_000), requests in requests(), start in 0_u64..1 << 50) {
        agrees::<_, CounterModel>(&SlidingWindowCounter::new(&quota).unwrap(), &quota, start, &requests)?;
    }

    #[test]
    fn sliding_window_log(quota in quotas(3_600_000_000), requests in requests(), start in 0_u64..1 << 50) {
        agrees::<_, LogModel>(&SlidingWindowLog::new(&quota).unwrap(), &quota, start, &requests)?;
    }

    /// Requests leave a queue one after the other, each after the time that its cost takes.
    #[test]
    fn what_leaves_a_queue_is_spaced(quota in quotas(1_000_000), requests in requests()) {
        let queue = LeakyBucketQueue::new(&quota).unwrap();
        let period = quota.period().as_micros() as f64;
        let (mut state, mut now, mut free) = (Default::default(), 1_u64 << 40, 0_f64);
        for (pause, cost) in requests {
            now += (pause * period) as u64;
            if let Decision::Allowed { delay, .. } = queue.take(&mut state, now, cost) {
                let leaves = now as f64 + delay.as_micros() as f64;
                prop_assert!(leaves + 1e-3 >= free, "leaves at {leaves}, the one before takes until {free}");
                free = free.max(leaves.min(free + 1.0)) + f64::from(cost) * period / quota.tokens() as f64;
            }
        }
    }

    /// Rates of every size, including those that need a coarser tick, are accurate to 1 ppm.
    #[test]
    fn admits_within_its_bounds(
        tokens in prop_oneof![1_u64..100, 1_u64..1_000_000_000],
        seconds in prop_oneof![1_u64..60, 1_u64..31_536_000],
        burst in 1_u64..=1_000_000,
        greed in prop::collection::vec((0_u64..1 << 34, 1_u32..1_000), 1..100),
    ) {
        let quota = Quota::new(tokens, Duration::from_secs(seconds)).unwrap().with_burst(burst).unwrap();
        // An empty bucket that takes more than 146,000 years to fill is refused.
        let fills_in = u128::from(burst) * u128::from(seconds) * 1_000_000 / u128::from(tokens);
        prop_assume!(fills_in < 1 << 62);
        let bucket = TokenBucket::new(&quota).unwrap();
        let start = 1 << 50;
        let (mut state, mut now, mut admitted) = (Default::default(), start, 0_u128);
        for (pause, cost) in greed {
            now += pause;
            // Greedy: takes the largest cost that fits.
            let mut cost = cost.min(u32::try_from(burst).unwrap());
            while cost > 0 {
                if bucket.take(&mut state, now, cost).is_allowed() { admitted += u128::from(cost) } else { cost /= 2 }
            }
        }
        let inflow = u128::from(now - start) * u128::from(tokens) / (u128::from(seconds) * 1_000_000);
        let most = u128::from(burst) + inflow + inflow / 1_000_000 + 1;
        prop_assert!(admitted <= most, "{admitted} admitted, at most {most}");
    }

    /// A refund at any time never exceeds the quota, and an immediate one restores the previous state.
    #[test]
    fn a_refund_gives_back_what_was_taken_and_no_more(quota in quotas(1_000_000), requests in requests(), start in 0_u64..1 << 50) {
        refunds(&TokenBucket::new(&quota).unwrap(), &quota, &requests, start)?;
        refunds(&FixedWindow::new(&quota).unwrap(), &quota, &requests, start)?;
        refunds(&SlidingWindowCounter::new(&quota).unwrap(), &quota, &requests, start)?;
        refunds(&SlidingWindowLog::new(&quota).unwrap(), &quota, &requests, start)?;
    }
}

fn refunds<R: Rule + Debug>(
    rule: &R,
    quota: &Quota,
    requests: &[(f64, u32)],
    start: u64,
) -> Result<(), TestCaseError> {
    let period = quota.period().as_micros() as f64;
    let mut state = R::State::default();

    let mut now = start;
    for (index, (pause, cost)) in requests.iter().enumerate() {
        // The state without this request.
        let untouched = state.clone();
        let available = rule.available(&state, now);

        if rule.take(&mut state, now, *cost).is_allowed() {
            let taken_at = now;
            if index % 2 == 0 {
                now += (pause * period) as u64;
                rule.refund(&mut state, now, taken_at, *cost);

                prop_assert!(
                    rule.available(&state, now) <= rule.available(&untouched, now),
                    "{:?}",
                    rule
                );
            } else {
                rule.refund(&mut state, now, taken_at, *cost);
                prop_assert_eq!(rule.available(&state, now), available, "{:?}", rule);
                now += (pause * period) as u64;
            }
        }
    }

    Ok(())
}

/// Compares decisions on a packed state with those on the state itself.
fn packs<R: Rule>(rule: &R, start: u64, pauses: &[(f64, u32)], period: f64) -> Result<(), TestCaseError> {
    let mut state = R::State::default();
    let mut now = start;
    for (pause, cost) in pauses {
        now += (pause * period) as u64;

        if let Some(word) = state.pack() {
            prop_assert_eq!(R::State::unpack(word), state.clone());
            prop_assert_eq!(R::State::packed_fresh_at(word), state.expires_at());

            for cost in [1, *cost] {
                let mut next = state.clone();
                let decision = rule.take(&mut next, now, cost);

                if let Some((word, packed)) = rule.take_packed(word, now, cost) {
                    prop_assert_eq!(
                        (packed, R::State::unpack(word)),
                        (decision, next.clone()),
                        "{:?}",
                        rule
                    );
                }

                if let (1, Some((word, allowed))) = (cost, rule.allow_packed(word, now)) {
                    prop_assert_eq!((allowed, R::State::unpack(word)), (decision.is_allowed(), next));
                }
            }
        }

        let _ = rule.take(&mut state, now, *cost);
    }

    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_packed_state_decides_as_the_state(
        (tokens, seconds) in (1_u64..300_000, 1_u64..100_000), start in 0..1_u64 << 51, requests in requests(),
    ) {
        let period = Duration::from_secs(seconds);
        let quota = Quota::new(tokens, period).unwrap();
        for algorithm in rate_limiter::Algorithm::ALL {
            let limit = rate_limiter::Limit::new(algorithm, quota).unwrap();
            packs(&limit, start, &requests, period.as_micros() as f64)?;
        }
        packs(&FixedWindow::new(&quota).unwrap(), start, &requests, period.as_micros() as f64)?;
        packs(&SlidingWindowCounter::new(&quota).unwrap(), start, &requests, period.as_micros() as f64)?;
    }
}

#[test]
fn greedy_demand_gets_its_due() {
    for (quota, seconds) in [
        ("3/s", 1_000_u64),
        ("999999937/s burst 1000000", 1),
        ("7/13s", 100_000),
        ("1/day", 864_000),
    ] {
        let quota: Quota = quota.parse().unwrap();
        let bucket = TokenBucket::new(&quota).unwrap();
        let mut state = Default::default();
        let mut now = 0_u64;
        let mut admitted = 0_u64;
        let end = seconds * 1_000_000;
        let chunk = u32::try_from((quota.tokens() / 10_000).max(1)).unwrap();

        while now <= end {
            match bucket.take(&mut state, now, chunk).retry_after() {
                None => admitted += u64::from(chunk),
                Some(wait) => now += u64::try_from(wait.as_micros()).unwrap(),
            }
        }

        let exact = quota.max_within(Duration::from_secs(seconds));
        let due = exact - exact / 1_000_000 - u128::from(chunk);
        assert!(u128::from(admitted) >= due, "{quota}: {admitted} of {exact}");
        assert!(
            u128::from(admitted) <= exact + exact / 1_000_000,
            "{quota}: {admitted} of {exact}"
        );
    }
}

#[test]
fn a_rate_that_does_not_reduce_is_counted_on_a_coarser_tick() {
    // Rounding the scale to the nearest value would push the capacity past 2^53.
    let quota: Quota = "325634537/11133361s burst 987823".parse().unwrap();
    TokenBucket::new(&quota).unwrap();
}

#[test]
fn any_rate_from_one_a_month_to_a_billion_a_second_builds() {
    let day = 86_400_000_000;
    for micros in [1, 7, 1_000, 999_983, 1_000_000, 60_000_000, day, 30 * day] {
        for tokens in [1, 3, 1_000, 999_983, 999_999_937] {
            let Ok(quota) = Quota::new(tokens, Duration::from_micros(micros)) else {
                continue;
            };

            FixedWindow::new(&quota).unwrap();
            SlidingWindowLog::new(&quota).unwrap();

            if tokens <= 1_000_000 {
                SlidingWindowCounter::new(&quota).unwrap_or_else(|error| panic!("{quota}: {error}"));
            }

            for burst in [1, 1_000, 999_983, 1_000_000] {
                let quota = quota.with_burst(burst).unwrap();
                TokenBucket::new(&quota).unwrap_or_else(|error| panic!("{quota}: {error}"));
            }
        }
    }
}
