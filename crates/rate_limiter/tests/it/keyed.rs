//! Limiters from a text.

use std::time::Duration;

use rate_limiter::{Algorithm, Backend, ErrorKind, KeyedLimiter, Limit, ManualClock, Plan, RateLimiter};

#[test]
fn every_quota_of_the_text_applies() {
    let clock = ManualClock::new();
    let limiter = RateLimiter::keyed_with_clock("2/s and 3/h", clock.clone()).unwrap();
    let allowed = || (0..9).filter(|_| limiter.try_allow("ann").unwrap()).count();

    assert_eq!(allowed(), 2);
    clock.advance(Duration::from_secs(1));
    assert_eq!(allowed(), 1);
}

#[test]
fn a_text_may_name_an_algorithm_or_a_month() {
    let daily = |algorithm| Limit::new(algorithm, "1000/day".parse().unwrap()).unwrap();
    let monthly = Limit::per_calendar_month(20_000).unwrap();

    for (text, limit) in [
        ("1000/day fixed-window", daily(Algorithm::FixedWindow)),
        ("1000 per day, Fixed Window", daily(Algorithm::FixedWindow)),
        ("1k/day sliding window log", daily(Algorithm::SlidingWindowLog)),
        ("20k/month", monthly.clone()),
        ("20000 requests per Calendar Month", monthly.clone()),
        (
            "1000/day gcra and 20k / month",
            Limit::all_of([daily(Algorithm::Gcra), monthly]).unwrap(),
        ),
    ] {
        assert_eq!(text.parse(), Ok(limit), "{text}");
    }
}

#[test]
fn a_reset_key_starts_anew() {
    let limiter = RateLimiter::keyed("2/h").unwrap();
    let allowed = |key: &str| (0..9).filter(|_| limiter.try_allow(key).unwrap()).count();
    assert_eq!((allowed("ann"), allowed("bob")), (2, 2));

    limiter.try_reset("ann").unwrap();
    assert_eq!((allowed("ann"), allowed("bob")), (2, 0));
}

#[test]
fn a_text_that_is_no_limit_is_named() {
    for (text, message) in [
        ("100", "\"100\" is not a quota"),
        ("1/s and ", "\"\" is not a quota"),
        ("5/2month", "\"5/2month\" is not a quota"),
        ("5/month gcra", "\"5/month gcra\" is not a quota"),
        ("many/month", "\"many/month\" is not a quota"),
        ("5/s burst 9 fixed-window", "leave the burst out"),
    ] {
        let error = KeyedLimiter::<u64>::keyed(text).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains(message), "{error}");
    }
}

#[tokio::test]
async fn limiters_of_one_name_share_the_quota() {
    let backend = Backend::open("memory:").await.unwrap();
    let mut allowed = Vec::new();
    for name in ["logins", "logins", "exports"] {
        let backend = backend.clone();
        let task = async move { RateLimiter::open(&backend, name, "1/h").await?.allow("ann").await };
        allowed.push(tokio::spawn(task).await.unwrap().unwrap());
    }

    assert_eq!(allowed, [true, false, true]);
}

#[test]
fn a_plan_replaces_the_limit_of_one_call() {
    let limiter = RateLimiter::keyed("1/h").unwrap();
    let allowed = |limit: &str| {
        let plan = Plan::counting("calls", "pro", limit.parse().unwrap()).unwrap();
        let is_allowed = || limiter.under(&plan).try_allow("ann").unwrap();
        (0..9).filter(|_| is_allowed()).count()
    };

    assert_eq!(["3/h", "100/s and 3/h", "2/h", "5/h"].map(allowed), [3, 0, 0, 2]);
    assert!(limiter.try_allow("ann").unwrap());
}

#[test]
fn a_new_key_has_a_balance_for_each_quota() {
    let limiter = RateLimiter::keyed("10/h and 1000/month").unwrap();
    assert_eq!(limiter.try_remaining("ann").unwrap().by_part, [10, 1_000]);
}
