//! Cases for two releases of a service that use different limits of one name, as in a rolling deployment. A
//! *part* of a limit is one quota with its algorithm.
//!
//! Each case gets a `Fixture`: a store with unused keys and a manual clock. `drain` takes tokens one by one
//! until it is denied, and returns their number. `done` unwraps a result.

use std::time::Duration;

use super::{Case, Fixture, done, next_random};
use crate::{Capability, Limit, RateLimiter, Request};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        two_releases_admit_no_more_than_both_allow.needs(rolling_updates),
        parts_that_do_not_change_keep_their_state.needs(rolling_updates),
        a_changed_part_keeps_what_still_counts.needs(rolling_updates),
        a_named_limit_decides_as_an_unnamed_one.needs(rolling_updates),
    ]
}

pub(super) const fn rolling_updates(capability: &Capability) -> Result<(), &'static str> {
    if capability.rolling_updates {
        Ok(())
    } else {
        Err("rolling_updates")
    }
}

/// Parses parts like `gcra 10/day, fixed-window 5/s`.
fn parse(text: &str) -> Limit {
    let mut parts = Vec::new();
    for (algorithm, quota) in text.split(", ").filter_map(|part| part.split_once(' ')) {
        parts.push(done(Limit::new(done(algorithm.parse()), done(quota.parse()))));
    }

    if parts.len() == 1 {
        parts.remove(0)
    } else {
        done(Limit::all_of(parts))
    }
}

/// Returns two ways in which `new` can follow `old` under one name, each as `(key, old limit, new limit)`. In
/// the first, both limits are named. In the second, the old one is stored as release 0.1.0 stores it.
fn deployments(old: &str, new: &str) -> [(String, Limit, Limit); 2] {
    // A `RateLimiter` derives the name of an unnamed limit from its parts, and such a limit is stored in the
    // format of 0.1.0. `set_limit` passes that name on to the new limit. The limiter is needed only for
    // these names, so it has no store.
    let mut limiter = RateLimiter::new((), parse(old));
    let earlier = limiter.limit().clone();
    limiter.set_limit(parse(new));

    [
        (
            format!("{old} to {new}"),
            parse(old).named("api"),
            parse(new).named("api"),
        ),
        (
            format!("{old} of 0.1.0 to {new}"),
            earlier,
            limiter.limit().clone(),
        ),
    ]
}

async fn two_releases_admit_no_more_than_both_allow(f: Fixture) {
    // `max` is the sum of what each limit admits alone.
    for (old, new, max) in [
        ("gcra 10/day", "gcra 10/day, gcra 1000/s", 20),
        ("gcra 10/day", "sliding-window-log 10/day", 20),
        ("gcra 10/day", "gcra 5/min", 15),
        ("gcra 1/h burst 20", "gcra 1/h burst 2", 22),
        (
            "sliding-window-log 10/day",
            "sliding-window-log 1/10ms, gcra 5/day",
            15,
        ),
        (
            "fixed-window 1000/s, fixed-window 10/day",
            "fixed-window 10/day, fixed-window 1000/s",
            20,
        ),
    ] {
        for (key, old, new) in deployments(old, new) {
            let mut admitted = 0;
            // The two releases take turns. The 80 requests take less than a second, in which no quota that
            // counts for `max` gains a token.
            for limit in [&old, &new].into_iter().cycle().take(80) {
                admitted += u64::from(f.allows(&key, limit, 1).await);
                f.advance(Duration::from_millis(12)).await;
            }
            assert!((10..=max).contains(&admitted), "{key}: {admitted} admitted");
        }
    }
}

async fn parts_that_do_not_change_keep_their_state(f: Fixture) {
    for algorithm in [
        "gcra",
        "fixed-window",
        "sliding-window-counter",
        "sliding-window-log",
    ] {
        // The daily part stays the same while another part is added, removed, moved or changed. So 6 of its
        // 10 tokens are left after 4 were taken.
        let day = format!("{algorithm} 10/day");
        let second = format!("{algorithm} 1000/s");

        for (old, new) in [
            (day.clone(), format!("{second}, {day}")),
            (format!("{second}, {day}"), day.clone()),
            (format!("{second}, {day}"), format!("{day}, {second}")),
            (
                format!("{day}, gcra 50/h"),
                format!("{day}, sliding-window-log 50/h"),
            ),
        ] {
            for (key, old, new) in deployments(&old, &new) {
                assert!(f.allows(&key, &old, 4).await);
                assert_eq!(f.drain(&key, &new).await, 6, "{key}");
            }
        }
    }

    // The other direction: the old release sees what the new one took, and then the new one sees that none is
    // left.
    let old = parse("gcra 10/day").named("api");
    let new = parse("gcra 1000/s, gcra 10/day").named("api");
    assert!(f.allows("both", &new, 4).await);
    assert_eq!(f.drain("both", &old).await, 6, "equal parts count together");
    assert_eq!(f.drain("both", &new).await, 0);
}

async fn a_changed_part_keeps_what_still_counts(f: Fixture) {
    // `left` is what the new limit grants after 4 tokens were taken under the old one.
    for (old, new, left) in [
        ("gcra 10/day", "gcra 5/day", 3),
        ("gcra 10/day", "gcra 10/day burst 30", 26),
        ("gcra 10/min, gcra 100/h", "gcra 10/min, gcra 200/h", 6),
        ("sliding-window-log 10/h", "sliding-window-log 10/day", 6),
        ("gcra 10/day", "gcra 10/min", 10),
    ] {
        for (key, old, new) in deployments(old, new) {
            assert!(f.allows(&key, &old, 4).await);
            assert_eq!(f.drain(&key, &new).await, left, "{key}");
        }
    }
}

async fn a_named_limit_decides_as_an_unnamed_one(f: Fixture) {
    for text in [
        "leaky-bucket-queue 20/300ms",
        "fixed-window 20/300ms",
        "sliding-window-counter 20/300ms",
    ] {
        compare(&f, text, 100).await;
    }

    // Here the key already holds the state of another release's limit. That must not affect the comparison,
    // and must be left as it is: of its 1,000 tokens a year, 100 remain at the end.
    let other = parse("sliding-window-log 5000/day, gcra 1000/365day").named("api");
    // `logs` is the compared limit, and also the key.
    let logs = "sliding-window-log 150/s, fixed-window 300/3s, sliding-window-log 400/5s";
    assert!(f.allows(logs, &other, 900).await);
    f.advance(Duration::from_secs(10)).await;
    compare(&f, logs, 400).await;
    assert_eq!(
        f.decide(logs, &other, Request::TakeUpTo(u32::MAX)).await.taken,
        100
    );
}

/// Makes the same random requests with a name and without one, and compares the responses. `text` is both the
/// limit and the key.
async fn compare(f: &Fixture, text: &str, steps: u32) {
    let unnamed = parse(text);
    let named = parse(text).named("api");
    let unnamed_key = format!("unnamed {text}");

    let mut random = 7_u64;
    let mut taken_at = 0;
    for step in 0..steps {
        random = next_random(random);
        // The pause and the request come from different bits of the random number.
        f.advance(Duration::from_micros((random >> 40) % 12_000)).await;

        let request = match (random >> 32) % 32 {
            0 => {
                f.refund(&unnamed_key, &unnamed, 1, taken_at).await;
                f.refund(text, &named, 1, taken_at).await;
                continue;
            }
            1..=2 => Request::TakeUpTo(5),
            3..=4 => Request::Peek(2),
            5 => Request::Charge(5),
            _ => Request::Take(1),
        };

        let response = f.decide(&unnamed_key, &unnamed, request).await;
        assert_eq!(
            f.decide(text, &named, request).await,
            response,
            "{text}: step {step}"
        );
        taken_at = response.at;
    }
}
