//! The guarantees of every algorithm.
//!
//! Each case gets a `Fixture`: a store with unused keys and a manual clock. `drain` takes tokens one by one
//! until it is denied, and returns their number. `full_or_brief` chooses its second figure for a slow store.
//! `done` unwraps a result.

use std::time::Duration;

use super::{Case, Fixture, done, next_random, retry_after};
use crate::{Algorithm, Decision, Limit, Request, Response};

/// Makes a case of each function for each algorithm.
macro_rules! for_every_algorithm {
    ($($name:ident),+ $(,)?) => {
        vec![$(
            case!($name, "token_bucket", TokenBucket),
            case!($name, "gcra", Gcra),
            case!($name, "leaky_bucket", LeakyBucket),
            case!($name, "leaky_bucket_queue", LeakyBucketQueue),
            case!($name, "fixed_window", FixedWindow),
            case!($name, "sliding_window_counter", SlidingWindowCounter),
            case!($name, "sliding_window_log", SlidingWindowLog),
        )+]
    };
}

macro_rules! case {
    ($name:ident, $prefix:literal, $algorithm:ident) => {
        Case::new(concat!($prefix, "::", stringify!($name)), |f| {
            Box::pin($name(f.with_algorithm(Algorithm::$algorithm)))
        })
    };
}

pub(super) fn cases() -> Vec<Case> {
    for_every_algorithm![
        a_new_key_has_its_whole_quota,
        a_denial_takes_nothing,
        a_cost_is_taken_whole_or_not_at_all,
        a_cost_above_the_burst_never_fits,
        remaining_counts_down_to_zero,
        retry_after_is_exact,
        retry_after_covers_the_cost_that_was_asked,
        reset_after_is_when_the_quota_is_whole,
        an_idle_key_has_its_whole_quota_and_no_more,
        peeking_takes_nothing_and_foretells,
        up_to_takes_what_is_there,
        a_charge_takes_from_each_quota_what_it_has,
        a_refund_is_given_back_once,
        a_refund_is_no_more_than_the_quota,
        a_reset_key_has_its_whole_quota,
        a_changed_quota_grants_no_more_than_its_burst,
        a_clock_that_is_set_back_locks_nobody_out,
        the_bound_holds_in_every_trailing_window,
        greedy_demand_gets_its_due,
        concurrent_callers_share_one_quota_exactly,
    ]
}

async fn a_new_key_has_its_whole_quota(f: Fixture) {
    assert_eq!(f.drain("k", &f.limit("10/s")).await, 10);
    assert_eq!(f.drain("other", &f.limit("3/min")).await, 3);
}

async fn a_denial_takes_nothing(f: Fixture) {
    let limit = f.limit("5/s");
    assert!(f.allows("k", &limit, 4).await);
    for _ in 0..f.full_or_brief(100, 10) {
        assert!(!f.allows("k", &limit, 2).await);
    }
    assert!(f.allows("k", &limit, 1).await);
}

async fn a_cost_is_taken_whole_or_not_at_all(f: Fixture) {
    let limit = f.limit("10/min");
    assert!(f.allows("k", &limit, 7).await);
    assert!(!f.allows("k", &limit, 4).await);
    assert!(f.allows("k", &limit, 3).await);
    assert_eq!(f.drain("k", &limit).await, 0);
}

async fn a_cost_above_the_burst_never_fits(f: Fixture) {
    let limit = f.limit("10/s");
    assert_eq!(f.take("k", &limit, 11).await, Decision::NeverFits { burst: 10 });
    assert_eq!(
        f.take("k", &limit, u32::MAX).await,
        Decision::NeverFits { burst: 10 }
    );
    assert!(
        f.allows("k", &limit, 10).await,
        "a request that never fits must take nothing"
    );
    assert_eq!(f.take("k", &limit, 11).await, Decision::NeverFits { burst: 10 });
}

async fn remaining_counts_down_to_zero(f: Fixture) {
    let limit = f.limit("4/h");
    for expected in [3, 2, 1, 0] {
        match f.take("k", &limit, 1).await {
            Decision::Allowed { remaining, .. } => assert_eq!(remaining, expected),
            other => panic!("{other:?}"),
        }
    }
}

async fn retry_after_is_exact(f: Fixture) {
    for quota in ["3/s", "7/13ms", "1/min", f.full_or_brief("1000/h", "11/h")] {
        let limit = f.limit(quota);
        for _ in 0..f.full_or_brief(5, 2) {
            f.drain(quota, &limit).await;
            let wait = retry_after(f.take(quota, &limit, 1).await);
            f.advance(wait - Duration::from_micros(1)).await;
            assert!(
                !f.allows(quota, &limit, 1).await,
                "{quota}: earlier than announced"
            );
            f.advance(Duration::from_micros(1)).await;
            assert!(f.allows(quota, &limit, 1).await, "{quota}: later than announced");
        }
    }
}

async fn retry_after_covers_the_cost_that_was_asked(f: Fixture) {
    let limit = f.limit("20/3s");
    for cost in [1, 13, 20, 7] {
        f.drain("k", &limit).await;
        // Draining again within the period leaves tokens that were taken at two different times.
        f.advance(Duration::from_millis(700)).await;
        f.drain("k", &limit).await;

        let wait = retry_after(f.take("k", &limit, cost).await);
        f.advance(wait - Duration::from_micros(1)).await;
        assert!(
            !f.allows("k", &limit, cost).await,
            "cost {cost}: earlier than announced"
        );
        f.advance(Duration::from_micros(1)).await;
        assert!(
            f.allows("k", &limit, cost).await,
            "cost {cost}: later than announced"
        );
    }
}

async fn reset_after_is_when_the_quota_is_whole(f: Fixture) {
    let limit = f.limit("8/2s");
    for cost in [1, 3, 8] {
        let Decision::Allowed { reset_after, .. } = f.take("k", &limit, cost).await else {
            panic!("expected a grant")
        };

        // At most two periods: the sliding window counter counts a request during the next window too.
        assert!(reset_after <= Duration::from_secs(4), "{reset_after:?}");
        f.advance(reset_after).await;
        assert!(f.allows("k", &limit, 8).await, "after cost {cost}");
        // The next round starts with a full quota.
        f.advance(Duration::from_secs(60)).await;
    }
}

async fn an_idle_key_has_its_whole_quota_and_no_more(f: Fixture) {
    let limit = f.limit("15/s");
    for idle in [
        Duration::from_secs(15),
        Duration::from_millis(17_321),
        Duration::from_hours(24),
    ] {
        f.drain("k", &limit).await;
        f.advance(idle).await;
        assert_eq!(f.drain("k", &limit).await, 15, "after {idle:?}");
    }
}

async fn peeking_takes_nothing_and_foretells(f: Fixture) {
    let limit = f.limit("6/s");
    for cost in [1, 2, 3, 4, 6, 7, 1, 1] {
        let peeked = f.decide("k", &limit, Request::Peek(cost)).await;
        assert_eq!(peeked.taken, 0);
        assert_eq!(
            f.decide("k", &limit, Request::Peek(cost)).await.decision,
            peeked.decision
        );

        let decision = f.take("k", &limit, cost).await;
        // Of two grants, only `remaining` is compared. Any other decisions must be equal.
        match (peeked.decision, decision) {
            (Decision::Allowed { remaining: a, .. }, Decision::Allowed { remaining: b, .. }) => {
                assert_eq!(a, b);
            }
            (a, b) => assert_eq!(a, b),
        }

        f.advance(Duration::from_millis(150)).await;
    }
}

async fn up_to_takes_what_is_there(f: Fixture) {
    let limit = f.limit("10/h");
    assert_eq!(f.decide("k", &limit, Request::TakeUpTo(4)).await.taken, 4);
    assert_eq!(f.decide("k", &limit, Request::TakeUpTo(u32::MAX)).await.taken, 6);

    let Response { decision, taken, .. } = f.decide("k", &limit, Request::TakeUpTo(5)).await;
    assert_eq!(taken, 0);
    f.advance(retry_after(decision)).await;
    assert!(f.decide("k", &limit, Request::TakeUpTo(5)).await.taken >= 1);
}

async fn a_charge_takes_from_each_quota_what_it_has(f: Fixture) {
    let (rate, budget) = (f.limit("10/min"), f.limit("100/1000h"));
    assert_eq!(f.decide("one", &rate, Request::Charge(25)).await.taken, 10);

    let both = done(Limit::all_of([rate.clone(), budget.clone()]));
    let reversed = done(Limit::all_of([budget, rate]));

    for (key, limit) in [
        ("unnamed", both.clone()),
        ("reversed", reversed),
        ("named", both.named("api")),
    ] {
        // The rate pays 10, and the budget 25. So a refund of what was taken gives neither more than it has paid.
        let Response { taken, at, .. } = f.decide(key, &limit, Request::Charge(25)).await;
        assert_eq!(taken, 10, "{key}");
        f.refund(key, &limit, taken, at).await;

        // Any other request takes equal amounts.
        assert_eq!(
            f.decide(key, &limit, Request::TakeUpTo(25)).await.taken,
            10,
            "{key}"
        );

        // The rate is used up, and the budget still pays.
        let Response { decision, taken, .. } = f.decide(key, &limit, Request::Charge(68)).await;
        assert!(!decision.is_allowed() && taken == 0, "{key}: {decision:?}");

        f.advance(Duration::from_mins(2)).await;
        assert_eq!(f.drain(key, &limit).await, 100 - 15 - 10 - 68, "{key}");
    }
}

async fn a_refund_is_given_back_once(f: Fixture) {
    let limit = f.limit("10/h");
    assert!(f.allows("k", &limit, 4).await);
    let response = f.decide("k", &limit, Request::Take(6)).await;
    assert_eq!(f.drain("k", &limit).await, 0);
    f.refund("k", &limit, 5, response.at).await;
    assert_eq!(f.drain("k", &limit).await, 5);
}

async fn a_refund_is_no_more_than_the_quota(f: Fixture) {
    let limit = f.limit("10/s");
    let response = f.decide("k", &limit, Request::Take(6)).await;

    // By then, all tokens have flowed back.
    f.advance(Duration::from_hours(1)).await;
    f.refund("k", &limit, 6, response.at).await;
    assert_eq!(f.drain("k", &limit).await, 10);
    f.refund("never asked for", &limit, 6, response.at).await;
    assert_eq!(f.drain("never asked for", &limit).await, 10);
}

async fn a_reset_key_has_its_whole_quota(f: Fixture) {
    let key = format!("{}k", f.prefix);
    let limit = f.limit("3/h");

    for (limit, before) in [
        (limit.clone().named("api"), f.limit("9/min").named("api")),
        (limit.clone(), limit),
    ] {
        // The state of an earlier quota goes, too.
        assert!(f.allows("k", &before, 3).await);
        assert!(f.allows("other", &limit, 2).await);

        done(f.store.reset_key(key.as_bytes(), &limit).await);
        assert_eq!(f.drain("k", &limit).await, 3);
        assert_eq!(f.drain("other", &limit).await, 1);
    }
}

async fn a_clock_that_is_set_back_locks_nobody_out(f: Fixture) {
    const HOUR: Duration = Duration::from_hours(1);

    for (key, limit) in [
        ("unnamed", f.limit("3/s")),
        ("named", f.limit("3/s").named("api")),
    ] {
        f.advance(HOUR).await;
        assert_eq!(f.drain(key, &limit).await, 3, "{key}");

        done(f.time.set_back(HOUR).await);
        assert_eq!(f.drain(key, &limit).await, 0, "{key}");

        // A sliding window counter remembers tokens for two periods.
        f.advance(Duration::from_secs(2)).await;
        assert_eq!(f.drain(key, &limit).await, 3, "{key}");
    }
}

async fn a_changed_quota_grants_no_more_than_its_burst(f: Fixture) {
    let burst = f.full_or_brief(100, 20);
    let small = f.limit("10/s");
    let large = f.limit(&format!("{burst}/s"));
    // Each key is named for the change of its limit: to a larger, a smaller or a slower one.
    assert_eq!(f.drain("up", &small).await, 10);
    assert!(f.drain("up", &large).await <= burst);
    assert_eq!(f.drain("down", &large).await, burst);
    assert!(f.drain("down", &small).await <= 10);
    f.advance(Duration::from_hours(1)).await;
    assert_eq!(f.drain("down", &small).await, 10);

    let slow = f.limit("3/day");
    f.drain("slower", &small).await;
    assert!(f.drain("slower", &slow).await <= 3);
    f.advance(Duration::from_hours(2 * 24)).await;
    assert_eq!(f.drain("slower", &slow).await, 3);
}

/// Bursts around the edges of windows, where loose rules admit the most.
async fn the_bound_holds_in_every_trailing_window(f: Fixture) {
    const TOKENS: u64 = 12;

    let limit = f.limit("12/100ms");
    // Times are microseconds. `admitted` has the time and the cost of each grant.
    let period = 100_000;
    let mut admitted: Vec<(u64, u64)> = Vec::new();
    let mut now = 0_u64;

    let mut random = 7_u64;
    for _ in 0..f.full_or_brief(1_500, 100) {
        random = next_random(random);

        // The last choice moves to the start of the next period.
        let steps = [1, 500, 3_000, 20_000, 49_999, period - now % period];
        let step = steps[(random >> 33) as usize % steps.len()];
        let cost = 1 + (random >> 40) as u32 % 12;
        f.advance(Duration::from_micros(step)).await;
        now += step;

        if f.allows("k", &limit, cost).await {
            admitted.push((now, u64::from(cost)));
        }
    }

    let in_window_until = |end: u64| -> u64 {
        admitted
            .iter()
            .filter(|(at, _)| *at <= end && at + period > end)
            .map(|(_, cost)| cost)
            .sum()
    };

    let max_admitted = admitted
        .iter()
        .map(|(at, _)| in_window_until(*at))
        .max()
        .unwrap_or(0);
    // Only the log is exact for trailing windows. The other algorithms may admit up to twice the tokens.
    let bound = if f.algorithm == Algorithm::SlidingWindowLog {
        TOKENS
    } else {
        2 * TOKENS
    };

    assert!(
        max_admitted <= bound,
        "{max_admitted} admitted in a trailing window, at most {bound}"
    );
    assert!(
        max_admitted >= TOKENS,
        "the demand was not enough to test the bound"
    );
}

async fn greedy_demand_gets_its_due(f: Fixture) {
    let limit = f.limit("10/100ms");
    let mut admitted = 0;

    let steps = f.full_or_brief(1_000, 100);
    for _ in 0..steps {
        admitted += f.drain("k", &limit).await;
        f.advance(Duration::from_secs(1) / steps).await;
    }

    // One second has ten periods of 10 tokens, and the first burst may add 10. The sliding counter admits
    // fewer, because it treats requests from the start of a window as if they were spread over it.
    let minimum = if f.algorithm == Algorithm::SlidingWindowCounter {
        80
    } else {
        99
    };

    assert!((minimum..=110).contains(&admitted), "{admitted} admitted");
}

async fn concurrent_callers_share_one_quota_exactly(f: Fixture) {
    let quota = f.full_or_brief(1_000, 20);
    let limit = f.limit(&format!("{quota}/day"));

    let callers = (0..f.full_or_brief(64, 4)).map(|_| {
        let f = f.clone();
        let limit = limit.clone();

        tokio::spawn(async move {
            let mut granted = 0;
            for _ in 0..f.full_or_brief(50, 10) {
                granted += u64::from(f.allows("k", &limit, 1).await);
                tokio::task::yield_now().await;
            }
            granted
        })
    });

    let mut granted = 0;
    // Collecting spawns all tasks before the first is awaited.
    for caller in callers.collect::<Vec<_>>() {
        granted += done(caller.await);
    }
    assert_eq!(granted, quota);
}
