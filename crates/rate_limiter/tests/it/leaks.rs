//! Keys that have come and gone leave no memory behind.

#[path = "../../../backends/tests/shared/heap.rs"]
mod heap;

use std::time::Duration;

use clock::ManualClock;
use heap::assert_no_leak;
use rate_limiter::{Algorithm, Limit, Memory, RateLimiter};

const MINUTE: Duration = Duration::from_mins(1);

fn store(clock: &ManualClock) -> Memory<Vec<u8>, Limit, ManualClock> {
    Memory::builder()
        .clock(clock.clone())
        .max_keys(64)
        .build()
        .unwrap()
}

#[tokio::test]
async fn keys_whose_quota_is_full_again() {
    for algorithm in Algorithm::ALL {
        let clock = ManualClock::new();
        let limit = Limit::new(algorithm, "10/s".parse().unwrap()).unwrap();
        let limiter = RateLimiter::new(store(&clock), limit);

        assert_no_leak(async |key| {
            let decision = limiter.acquire(key.to_le_bytes(), 1).await.unwrap();
            assert!(decision.is_allowed(), "{algorithm}");
            clock.advance(MINUTE);
        })
        .await;
    }
}

#[cfg(feature = "wait")]
#[tokio::test(start_paused = true)]
async fn keys_whose_callers_were_served_or_gave_up() {
    let clock = ManualClock::new();
    let limiter = RateLimiter::new(store(&clock), "1/s burst 1".parse::<Limit>().unwrap());

    assert_no_leak(async |key| {
        let wait = || limiter.wait(key.to_le_bytes(), 1, MINUTE);
        wait().await.unwrap();
        tokio::time::timeout(Duration::ZERO, wait()).await.unwrap_err();
        clock.advance(MINUTE);
    })
    .await;
}

#[cfg(feature = "lease")]
#[tokio::test]
async fn keys_whose_lease_has_ended() {
    let clock = ManualClock::new();
    let builder = rate_limiter::lease::Leased::builder()
        .max_keys(64)
        .clock(clock.clone());
    let limit = Limit::token_bucket("1000/s".parse().unwrap()).unwrap();
    let limiter = RateLimiter::new(builder.build(store(&clock)).unwrap(), limit);

    assert_no_leak(async |key| {
        assert!(limiter.acquire(key.to_le_bytes(), 1).await.unwrap().is_allowed());
        // A lease that is being filled again is not removed.
        tokio::task::yield_now().await;
        clock.advance(MINUTE);
    })
    .await;

    assert_eq!(
        limiter.store().stats().direct,
        0,
        "old leases have made room for new ones"
    );
}
