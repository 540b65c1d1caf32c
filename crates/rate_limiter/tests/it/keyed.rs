//! Limiters from a text.

use std::time::Duration;

use rate_limiter::{Backend, ErrorKind, KeyedLimiter, ManualClock, RateLimiter};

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
fn a_text_that_is_no_limit_is_named() {
    for (text, message) in [
        ("100", "\"100\" is not a quota"),
        ("1/s and ", "\"\" is not a quota"),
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
