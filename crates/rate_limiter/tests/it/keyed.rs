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
        let task = async move {
            RateLimiter::open(&backend, name, "1/h")
                .await?
                .allow::<bool>("ann")
                .await
        };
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
    assert!(limiter.try_allow::<bool>("ann").unwrap());
}

#[test]
fn a_new_key_has_a_balance_for_each_quota() {
    let limiter = RateLimiter::keyed("10/h and 1000/month").unwrap();
    assert_eq!(limiter.try_remaining("ann").unwrap().by_part, [10, 1_000]);
}

#[test]
fn a_quota_of_a_day_or_more_has_to_name_its_algorithm() {
    for text in ["1000/day", "2 per day", "700/week", "10/s and 1000/24h"] {
        let error = rate_limiter::Error::from(text.parse::<Limit>().unwrap_err());
        assert_eq!(error.kind(), ErrorKind::Config);

        // The message quotes the two texts that it offers.
        let offers = error.message().split('\'').skip(1).step_by(2);
        let algorithm = |offer: &str| {
            offer
                .parse::<Limit>()
                .unwrap()
                .parts()
                .next()
                .unwrap()
                .algorithm()
        };
        let algorithms: Vec<_> = offers.map(algorithm).collect();
        assert_eq!(
            algorithms,
            [Algorithm::FixedWindow, Algorithm::TokenBucket],
            "{error}"
        );
    }

    for text in [
        "1/day",
        "1000/23h",
        "1000/day BURST 1000",
        "1000/day token-bucket",
        "1000/month",
    ] {
        assert!(text.parse::<Limit>().is_ok(), "{text}");
    }
}

#[cfg(feature = "tokio")]
#[tokio::test(start_paused = true)]
async fn a_limiter_that_is_opened_in_memory_follows_the_paused_clock() {
    let backend = Backend::open("memory:").await.unwrap();
    let limiter = RateLimiter::open(&backend, "api", "1/h").await.unwrap();
    assert!(limiter.allow::<bool>("ann").await.unwrap());

    for (seconds, is_allowed) in [(3_599, false), (1, true)] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        assert_eq!(limiter.allow::<bool>("ann").await.unwrap(), is_allowed);
    }
}

#[tokio::test]
async fn a_limiter_that_is_opened_in_memory_keeps_its_usage_under_the_same_name() {
    let backend = Backend::open("memory:").await.unwrap();
    let opened = RateLimiter::open(&backend, "api", "100/h sliding-window-log");
    let mut limiter = opened.await.unwrap();
    assert!(limiter.acquire("ann", 60).await.unwrap().is_allowed());

    let larger: Limit = "200/h sliding-window-log".parse().unwrap();
    for (name, left) in [("api", 140), ("exports", 200)] {
        limiter.set_limit(larger.clone().named(name));
        assert_eq!(limiter.remaining("ann").await.unwrap().tokens, left, "{name}");
    }
}
