//! Cases for plans: usage belongs to the customer and to what is counted, and the plan only sets how much is
//! allowed.

use std::{assert_matches, sync::Arc, time::Duration};

use super::{Case, Fixture, done, releases::rolling_updates, retry_after};
use crate::{Limit, Plan, RateLimiter, Refusal, SharedLimiter};

/// One algorithm for each kind of state.
pub(super) const ALGORITHMS: [&str; 4] = [
    "gcra",
    "fixed-window",
    "sliding-window-counter",
    "sliding-window-log",
];

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        plan_changes_keep_the_usage_of_a_window,
        two_plans_in_turn_admit_the_larger_quota,
        plans_that_count_different_things_never_mix,
        a_larger_bucket_of_a_plan_keeps_the_used_tokens,
        a_plan_with_another_period_locks_nobody_out,
        a_plan_with_a_longer_window_keeps_the_count,
        a_reservation_under_a_plan_charges_what_was_used,
        work_above_its_estimate_is_charged_as_far_as_the_quota_goes,
        a_budget_pays_for_work_that_exceeds_the_rate,
        a_plan_reports_what_remains_of_each_part.needs(rolling_updates),
    ]
}

struct Customer {
    limiter: SharedLimiter,
    key: String,
}

impl Customer {
    fn new(f: &Fixture, name: &str) -> Self {
        Self {
            limiter: RateLimiter::new(Arc::clone(&f.store), done("1/h".parse())),
            key: format!("{}{name}", f.prefix),
        }
    }

    /// Takes up to `max` tokens, and returns how many were granted.
    async fn take(&self, plan: &Plan, max: u32) -> u32 {
        done(self.limiter.under(plan).acquire_up_to(&self.key, max).await).taken
    }

    async fn remaining(&self, plan: &Plan) -> u64 {
        done(self.limiter.under(plan).remaining(&self.key).await).tokens
    }
}

/// A plan that counts calls, and is named after its limit.
fn calls(limit: &str) -> Plan {
    done(Plan::counting("calls", limit, done(limit.parse())))
}

async fn plan_changes_keep_the_usage_of_a_window(f: Fixture) {
    for period in ["month", "day sliding-window-counter", "day sliding-window-log"] {
        let customer = Customer::new(&f, period);

        // The quota, the requested tokens, and the granted ones: an edit, its rollback, a large upgrade, a
        // large downgrade, and the upgrade again.
        for (quota, max, expected) in [
            (100, 20, 20),
            (150, 200, 130),
            (100, 200, 0),
            (5_000, 850, 850),
            (20, 1, 0),
            (5_000, 9_000, 4_000),
        ] {
            let limit = format!("{quota}/{period}");
            assert_eq!(customer.take(&calls(&limit), max).await, expected, "{limit}");
        }
    }
}

async fn two_plans_in_turn_admit_the_larger_quota(f: Fixture) {
    for algorithm in ALGORITHMS {
        let customer = Customer::new(&f, algorithm);
        let old = calls(&format!("100/day {algorithm}"));
        let new = calls(&format!("1000/s and 150/day {algorithm}"));

        let mut admitted = 0;
        for plan in [&old, &new].into_iter().cycle().take(10) {
            admitted += customer.take(plan, 30).await;
        }

        // In a bucket, a token under the smaller quota costs a larger fraction.
        let expected = if algorithm == "gcra" { 130 } else { 150 };
        assert_eq!(admitted, expected, "{algorithm}");
    }
}

async fn plans_that_count_different_things_never_mix(f: Fixture) {
    for algorithm in ALGORITHMS {
        let customer = Customer::new(&f, algorithm);
        let pro = |counted, quota| {
            let limit = done(format!("{quota}/day {algorithm}").parse());
            done(Plan::counting(counted, "pro", limit))
        };

        assert_eq!(customer.take(&pro("searches", 100), 60).await, 60, "{algorithm}");
        assert_eq!(customer.take(&pro("exports", 50), 60).await, 50, "{algorithm}");
        assert_eq!(customer.remaining(&pro("imports", 100)).await, 100, "{algorithm}");
        assert_eq!(customer.remaining(&pro("searches", 100)).await, 40, "{algorithm}");
    }
}

async fn a_larger_bucket_of_a_plan_keeps_the_used_tokens(f: Fixture) {
    let customer = Customer::new(&f, "upgrades");
    assert_eq!(customer.take(&calls("100/day token-bucket"), 200).await, 100);
    assert_eq!(customer.remaining(&calls("101/day token-bucket")).await, 1);
    assert_eq!(customer.remaining(&calls("10k/day token-bucket")).await, 9_900);
    assert_eq!(customer.remaining(&calls("500/day burst 900")).await, 800);

    // A full refund removes the trace of the larger quota, which must not apply the upgrade twice.
    let basic = calls("500/day token-bucket");
    let reservation = done(customer.limiter.under(&basic).reserve(&customer.key, 50).await);
    done(reservation.commit_part(0).await);
    assert_eq!(customer.take(&basic, 200).await, 200);
    assert_eq!(customer.remaining(&basic).await, 200);
    assert_eq!(customer.take(&calls("1000/day token-bucket"), 2_000).await, 700);

    let customer = Customer::new(&f, "downgrade");
    assert_eq!(customer.take(&calls("1000/day token-bucket"), 300).await, 300);
    assert_eq!(customer.remaining(&calls("100/day token-bucket")).await, 70);
}

async fn a_plan_with_another_period_locks_nobody_out(f: Fixture) {
    // Start shortly before midnight, when a day ends as soon as an hour does.
    let day: Limit = done("1/day fixed-window".parse());
    assert!(f.allows("calendar", &day, 1).await);
    let until_midnight = retry_after(f.take("calendar", &day, 1).await);
    f.advance(until_midnight + Duration::from_secs(86_400 - 1_800))
        .await;

    for (old, used, new, expected) in [
        ("100/day token-bucket", 8, "500/h", 500),
        ("100/h", 100, "10k/day burst 200", 200),
        ("1000/day fixed-window", 600, "500/h fixed-window", 500),
        (
            "1000/day sliding-window-counter",
            600,
            "500/h sliding-window-counter",
            500,
        ),
    ] {
        let customer = Customer::new(&f, old);
        assert_eq!(customer.take(&calls(old), used).await, used, "{old}");
        assert_eq!(
            customer.take(&calls(new), 1_000).await,
            expected,
            "{old} to {new}"
        );
    }
}

async fn a_plan_with_a_longer_window_keeps_the_count(f: Fixture) {
    for algorithm in &ALGORITHMS[1..] {
        let customer = Customer::new(&f, algorithm);
        assert_eq!(customer.take(&calls(&format!("10/h {algorithm}")), 8).await, 8);

        let daily = calls(&format!("500/day {algorithm}"));
        assert_eq!(customer.remaining(&daily).await, 492, "{algorithm}");
    }
}

async fn a_reservation_under_a_plan_charges_what_was_used(f: Fixture) {
    for algorithm in ALGORITHMS {
        let customer = Customer::new(&f, algorithm);
        let plan = calls(&format!("1000/day {algorithm}"));
        let (pro, key) = (customer.limiter.under(&plan), &customer.key);
        assert_eq!(customer.remaining(&plan).await, 1_000, "{algorithm}");

        let reservation = done(pro.reserve(key, 500).await);
        let refusal = pro.reserve(key, 501).await;
        assert_matches!(refusal, Err(Refusal::Denied(_)), "{algorithm}: {refusal:?}");

        done(reservation.commit_part(100).await);
        assert_eq!(customer.remaining(&plan).await, 900, "{algorithm}");

        done(pro.reserve(key, 900).await).commit();
        assert_eq!(customer.remaining(&plan).await, 0, "{algorithm}");
        assert_eq!(
            done(customer.limiter.remaining(key).await).tokens,
            1,
            "the limiter's own limit"
        );
    }
}

async fn work_above_its_estimate_is_charged_as_far_as_the_quota_goes(f: Fixture) {
    for algorithm in ALGORITHMS {
        let customer = Customer::new(&f, algorithm);
        let plan = calls(&format!("1000/day {algorithm}"));
        let (pro, key) = (customer.limiter.under(&plan), &customer.key);

        done(done(pro.reserve(key, 10).await).commit_part(300).await);
        assert_eq!(customer.remaining(&plan).await, 700, "{algorithm}");

        for (used, left) in [(300, 400), (5_000, 0)] {
            done(pro.meter(key, 10, async { Ok::<_, Refusal>(((), used)) }).await);
            assert_eq!(customer.remaining(&plan).await, left, "{algorithm}");
        }
    }
}

async fn a_budget_pays_for_work_that_exceeds_the_rate(f: Fixture) {
    for algorithm in ALGORITHMS {
        let customer = Customer::new(&f, algorithm);
        let plan = calls(&format!("100/min {algorithm} and 1000/month"));
        let (pro, key) = (customer.limiter.under(&plan), &customer.key);

        // The work of `meter` uses up the rate, while both reservations are open.
        let (long, short) = (done(pro.reserve(key, 10).await), done(pro.reserve(key, 10).await));
        done(pro.meter(key, 10, async { Ok::<_, Refusal>(((), 250)) }).await);
        done(long.commit_part(300).await);
        done(short.commit_part(4).await);

        assert_eq!(customer.remaining(&plan).await, 6, "{algorithm}");
        let left_of_month = customer.remaining(&calls("1000/month")).await;
        assert_eq!(left_of_month, 1_000 - 250 - 300 - 4, "{algorithm}");
    }
}

async fn a_plan_reports_what_remains_of_each_part(f: Fixture) {
    let customer = Customer::new(&f, "ann");
    let plan = calls("10/h and 1000/month");

    // After the second step, the store denies the peek.
    for (cost, expected) in [(4, [6, 996]), (6, [0, 990])] {
        customer.take(&plan, cost).await;
        let balance = done(customer.limiter.under(&plan).remaining(&customer.key).await);
        assert_eq!(
            (balance.tokens, balance.by_part),
            (expected[0], expected.to_vec())
        );
    }

    done(customer.limiter.under(&plan).reset(&customer.key).await);
    assert_eq!(customer.remaining(&calls("50/month")).await, 50);
}
