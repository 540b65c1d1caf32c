//! The guarantees of one algorithm, or of the store regardless of the algorithm.
//!
//! Each case gets a `Fixture`: a store with unused keys and a manual clock. `drain` takes tokens one by one
//! until it is denied, and returns their number. `full_or_brief` chooses its second figure for a slow store.
//! `done` unwraps a result.

use std::time::Duration;

use super::{Case, Fixture, done, kind_of, retry_after};
use crate::{Algorithm, Decision, ErrorKind, Limit, Request};

/// Makes a case of each function. `f.limit` then builds limits with the algorithm before its name.
macro_rules! cases {
    ($($algorithm:ident: $name:ident),+ $(,)?) => {
        vec![$(Case::new(stringify!($name), |f| Box::pin($name(f.with_algorithm(Algorithm::$algorithm))))),+]
    };
}

pub(super) fn cases() -> Vec<Case> {
    cases![
        TokenBucket: tokens_come_back_at_the_rate,
        TokenBucket: a_burst_may_exceed_the_tokens_of_a_period,
        TokenBucket: fractions_of_a_token_are_not_lost,
        TokenBucket: a_slow_quota_is_counted_exactly,
        TokenBucket: a_fast_quota_is_counted_exactly,
        LeakyBucketQueue: a_queue_spaces_a_burst_evenly,
        FixedWindow: windows_begin_with_the_clock,
        FixedWindow: a_monthly_quota_follows_the_calendar,
        SlidingWindowCounter: the_earlier_window_counts_by_the_part_still_covered,
        SlidingWindowLog: each_entry_leaves_a_period_after_it_came,
        TokenBucket: several_quotas_take_from_all_or_none,
        TokenBucket: several_quotas_refund_to_all,
        TokenBucket: a_bucket_refunds_in_full_after_a_refill,
        TokenBucket: a_cost_of_zero_is_invalid,
        TokenBucket: keys_do_not_share_their_quota,
        TokenBucket: keys_may_be_any_bytes,
        TokenBucket: long_keys_have_quotas_of_their_own,
        TokenBucket: health_answers,
        TokenBucket: a_closed_store_says_so,
    ]
}

async fn tokens_come_back_at_the_rate(f: Fixture) {
    let limit = f.limit("10/s");
    assert_eq!(f.drain("k", &limit).await, 10);
    f.advance(Duration::from_millis(99)).await;
    assert_eq!(f.drain("k", &limit).await, 0);
    f.advance(Duration::from_millis(1)).await;
    assert_eq!(f.drain("k", &limit).await, 1);
    f.advance(Duration::from_millis(350)).await;
    assert_eq!(f.drain("k", &limit).await, 3);
}

async fn a_burst_may_exceed_the_tokens_of_a_period(f: Fixture) {
    let limit = f.limit("1/s burst 1000000");
    assert!(f.allows("k", &limit, 1_000_000).await);
    assert!(!f.allows("k", &limit, 1).await);
    f.advance(Duration::from_secs(3)).await;
    assert_eq!(f.drain("k", &limit).await, 3);
}

async fn fractions_of_a_token_are_not_lost(f: Fixture) {
    // A burst of two tokens, so that the bucket is never full and no inflow is lost.
    let limit = f.limit("1/h burst 2");
    f.drain("k", &limit).await;
    let mut granted = 0;

    // Frequent requests for 20 hours. A limiter that rounds at each call grants far fewer than 20.
    let seconds = f.full_or_brief(7, 700);
    for _ in 0..(20 * 3_600_u64).div_ceil(seconds) {
        f.advance(Duration::from_secs(seconds)).await;
        granted += u64::from(f.allows("k", &limit, 1).await);
    }

    assert_eq!(granted, 20);
}

async fn a_slow_quota_is_counted_exactly(f: Fixture) {
    let limit = f.limit("1/30day burst 1000000");
    assert!(f.allows("k", &limit, 1_000_000).await);

    let wait = retry_after(f.take("k", &limit, 1).await);
    // A millionth of 30 days is 2.6 s.
    let month = Duration::from_hours(30 * 24);
    assert!(
        wait.abs_diff(month) <= Duration::from_micros(2_592_000),
        "{wait:?}"
    );
    f.advance(wait).await;
    assert!(f.allows("k", &limit, 1).await);
    assert!(!f.allows("k", &limit, 1).await);
}

async fn a_fast_quota_is_counted_exactly(f: Fixture) {
    // After the burst is used up, exactly `expected` tokens come back within `micros` microseconds.
    for (quota, burst, micros, expected) in [
        ("700000000/s burst 1000", 1_000, 1, 700),
        ("60000000/s burst 1000", 1_000, 10, 600),
        ("1000000000/s burst 5000", 5_000, 3, 3_000),
    ] {
        let limit = f.limit(quota);
        assert!(f.allows(quota, &limit, burst).await);
        f.advance(Duration::from_micros(micros)).await;
        assert!(!f.allows(quota, &limit, expected + 1).await, "{quota}");
        assert!(f.allows(quota, &limit, expected).await, "{quota}");
    }
}

async fn a_queue_spaces_a_burst_evenly(f: Fixture) {
    let limit = f.limit("10/s");
    for position in 0..10 {
        let Decision::Allowed { delay, .. } = f.take("k", &limit, 1).await else {
            panic!("expected a grant")
        };
        assert_eq!(delay, position * Duration::from_millis(100));
    }

    assert_eq!(
        retry_after(f.take("k", &limit, 1).await),
        Duration::from_millis(100)
    );
    f.advance(Duration::from_millis(250)).await;

    let Decision::Allowed { delay, .. } = f.take("k", &limit, 2).await else {
        panic!("expected a grant")
    };
    // The ten earlier requests occupy the queue for a second, of which 250 ms have passed.
    assert_eq!(delay, Duration::from_millis(750));
}

async fn windows_begin_with_the_clock(f: Fixture) {
    let limit = f.limit("5/s");
    f.drain("k", &limit).await;

    // To just before the next window, whatever time the clock shows.
    let wait = retry_after(f.take("k", &limit, 1).await);
    f.advance(wait - Duration::from_micros(1)).await;
    assert_eq!(f.drain("k", &limit).await, 0);
    // A key that is first used now has the same windows, so its quota is full again a microsecond later.
    assert_eq!(f.drain("another", &limit).await, 5);
    f.advance(Duration::from_micros(1)).await;
    assert_eq!(f.drain("k", &limit).await, 5);
    assert_eq!(f.drain("another", &limit).await, 5);
}

async fn a_monthly_quota_follows_the_calendar(f: Fixture) {
    const DAY: Duration = Duration::from_hours(24);

    let limit: Limit = done("2/month".parse());
    let mut now = Duration::from_micros(f.decide("k", &limit, Request::Peek(1)).await.at);

    let lengths = (1970..2100).flat_map(|year| {
        let february = if year % 4 == 0 { 29 } else { 28 };
        [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
    });
    let ends = lengths.scan(Duration::ZERO, |end, days| {
        *end += days * DAY;
        Some(*end)
    });
    let start = now;

    let mut taken_before = None;
    for end in ends.filter(|end| *end > start).take(f.full_or_brief(50, 5)) {
        let first = f.decide("k", &limit, Request::Take(2)).await;
        assert!(first.decision.is_allowed(), "at {now:?}");

        // Only tokens of this month can be given back.
        f.refund("k", &limit, 1, first.at).await;
        if let Some(at) = taken_before.replace(first.at) {
            f.refund("k", &limit, 1, at).await;
        }
        assert_eq!(f.drain("k", &limit).await, 1, "at {now:?}");

        assert_eq!(retry_after(f.take("k", &limit, 1).await), end - now);
        f.advance(end - now).await;
        now = end;
    }
}

async fn the_earlier_window_counts_by_the_part_still_covered(f: Fixture) {
    let limit = f.limit("100/s");
    f.drain("k", &limit).await;

    // The whole quota fits again when the window after the next begins. Waiting for that aligns the clock
    // with the start of a window.
    let Decision::Denied { retry_after } = f.take("k", &limit, 100).await else {
        panic!("expected a denial")
    };

    f.advance(retry_after).await;
    assert_eq!(f.drain("k", &limit).await, 100);
    f.advance(Duration::from_secs(1)).await;
    assert_eq!(f.drain("k", &limit).await, 0);
    f.advance(Duration::from_millis(250)).await;
    // A quarter into the next window, 75 of the 100 still count. At three quarters, 25 of them and the new 25
    // do.
    assert_eq!(f.drain("k", &limit).await, 25);
    f.advance(Duration::from_millis(500)).await;
    assert_eq!(f.drain("k", &limit).await, 50);
}

async fn each_entry_leaves_a_period_after_it_came(f: Fixture) {
    let limit = f.limit("6/s");
    for cost in [1, 2, 3] {
        assert!(f.allows("k", &limit, cost).await);
        f.advance(Duration::from_millis(200)).await;
    }

    // The entries came at 0, 200 and 400 ms, and it is now 600 ms. This is 1 us before the first one leaves.
    f.advance(Duration::from_micros(399_999)).await;
    assert_eq!(f.drain("k", &limit).await, 0);
    f.advance(Duration::from_micros(1)).await;
    assert_eq!(f.drain("k", &limit).await, 1);
    f.advance(Duration::from_millis(200)).await;
    assert_eq!(f.drain("k", &limit).await, 2);
    f.advance(Duration::from_millis(200)).await;
    assert_eq!(f.drain("k", &limit).await, 3);
}

fn per_second_and_per_hour(f: &Fixture) -> Limit {
    let log = done(Limit::new(Algorithm::SlidingWindowLog, done("7/h".parse())));
    done(Limit::all_of([f.limit("3/s"), log]))
}

async fn several_quotas_take_from_all_or_none(f: Fixture) {
    let limit = per_second_and_per_hour(&f);
    assert_eq!(f.drain("k", &limit).await, 3);

    // The quota per second denies these. They must take nothing from the quota per hour.
    for _ in 0..50 {
        assert!(!f.allows("k", &limit, 1).await);
    }

    f.advance(Duration::from_secs(1)).await;

    assert_eq!(
        f.drain("k", &limit).await,
        3,
        "denials by one quota took from the other"
    );

    f.advance(Duration::from_secs(1)).await;
    assert_eq!(f.drain("k", &limit).await, 1);

    // The hour still has to be waited for, minus the two seconds since the log began.
    assert_eq!(
        retry_after(f.take("k", &limit, 1).await),
        Duration::from_secs(3_598)
    );
    assert_eq!(f.take("k", &limit, 4).await, Decision::NeverFits { burst: 3 });
}

async fn several_quotas_refund_to_all(f: Fixture) {
    let limit = per_second_and_per_hour(&f);
    let response = f.decide("k", &limit, Request::Take(3)).await;
    f.refund("k", &limit, 3, response.at).await;

    // Both quotas are full again: three tokens in each second, until the seven of the hour are used up.
    for expected in [3, 3, 1, 0] {
        assert_eq!(f.drain("k", &limit).await, expected);
        f.advance(Duration::from_secs(1)).await;
    }
}

async fn a_bucket_refunds_in_full_after_a_refill(f: Fixture) {
    let limit = f.limit("1/s burst 10");
    let early = f.decide("k", &limit, Request::Take(6)).await;
    f.advance(Duration::from_secs(4)).await;
    assert!(f.allows("k", &limit, 8).await, "four tokens have flowed in");

    // Otherwise each of several open reservations would lose the same refill.
    f.refund("k", &limit, 6, early.at).await;
    assert_eq!(f.drain("k", &limit).await, 6);
}

async fn a_cost_of_zero_is_invalid(f: Fixture) {
    let limit = f.limit("1/s");
    for request in [Request::Take(0), Request::TakeUpTo(0), Request::Peek(0)] {
        assert_eq!(
            kind_of(f.try_decide("k", &limit, request).await),
            ErrorKind::Invalid
        );
    }
}

async fn keys_do_not_share_their_quota(f: Fixture) {
    let limit = f.limit("1/s burst 2");
    for key in ["a", "b", "aa", "", "a:b", "{a}", "{a}b"] {
        assert_eq!(f.drain(key, &limit).await, 2, "{key:?}");
    }
}

async fn keys_may_be_any_bytes(f: Fixture) {
    let limit = f.limit("1/s burst 2");
    for key in ["\0", "\r\n", "{", "}{", "{}", "ключ", &"k".repeat(10_000), "* $1"] {
        assert_eq!(f.drain(key, &limit).await, 2, "{key:?}");
        f.advance(Duration::from_secs(1)).await;
        assert_eq!(f.drain(key, &limit).await, 1, "{key:?}");
    }
}

async fn long_keys_have_quotas_of_their_own(f: Fixture) {
    // Like a bearer token, the key does not compress.
    let token: String = (1..=400_u64)
        .map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string())
        .collect();
    let keys = [format!("{token}a"), format!("{token}b"), "short".to_owned()];
    let limit = f.limit("1/s burst 2");

    let mut callers = tokio::task::JoinSet::new();
    for key in keys.clone() {
        let f = f.clone();
        let limit = limit.clone();
        callers.spawn(async move { f.drain(&key, &limit).await });
    }

    assert_eq!(callers.join_all().await, [2, 2, 2]);

    f.advance(Duration::from_secs(1)).await;
    assert_eq!(f.drain(&keys[0], &limit).await, 1);
}

async fn health_answers(f: Fixture) {
    done(f.store.health().await);
}

async fn a_closed_store_says_so(f: Fixture) {
    let limit = f.limit("1/s");
    // Closing twice is no error.
    for _ in 0..2 {
        done(f.store.close().await);
    }

    assert_eq!(
        kind_of(f.try_decide("k", &limit, Request::Take(1)).await),
        ErrorKind::Closed
    );
    assert_eq!(
        kind_of(f.store.refund(b"k", &limit, 1, 0).await),
        ErrorKind::Closed
    );
    assert_eq!(kind_of(f.store.health().await), ErrorKind::Closed);
}
