//! Waiting for tokens, with tokio's paused clock.

use std::{assert_matches, sync::Arc, time::Duration};

use rate_limiter::{Algorithm, Direct, KeyedLimiter, Limit, Memory, Plan, RateLimiter, Refusal, TokioClock};
use tokio::{sync::mpsc, time::Instant};

mod distant;

const LONG: Duration = Duration::from_hours(1);

fn limiter(quota: &str) -> Arc<RateLimiter<Memory<Vec<u8>, Limit, TokioClock>>> {
    let store = Memory::builder().clock(TokioClock::new()).build().unwrap();
    Arc::new(RateLimiter::new(
        store,
        Limit::token_bucket(quota.parse().unwrap()).unwrap(),
    ))
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_are_served_in_order() {
    let limiter = limiter("10/s burst 1");
    let (served, mut order) = mpsc::channel(16);
    let start = Instant::now();

    for index in 0..10 {
        let limiter = Arc::clone(&limiter);
        let served = served.clone();
        tokio::spawn(async move {
            limiter.wait("k", 1, LONG).await.unwrap();
            served.send((index, start.elapsed())).await.unwrap();
        });
        tokio::task::yield_now().await;
    }

    for index in 0..10 {
        let (next, after) = order.recv().await.unwrap();
        assert_eq!(next, index);

        // Tokio's timers have a resolution of a millisecond.
        let due = index * Duration::from_millis(100);
        assert!(
            after >= due && after <= due + Duration::from_millis(20),
            "{index} after {after:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_cost_is_not_starved_by_small_ones() {
    let limiter = limiter("10/s burst 10");
    assert!(limiter.acquire("k", 10).await.unwrap().is_allowed());

    let large = tokio::spawn({
        let limiter = Arc::clone(&limiter);
        async move { limiter.wait("k", 10, LONG).await.unwrap() }
    });
    tokio::task::yield_now().await;

    let small = tokio::spawn({
        let limiter = Arc::clone(&limiter);
        async move { limiter.wait("k", 1, LONG).await.unwrap() }
    });
    let start = Instant::now();

    large.await.unwrap();
    assert!(start.elapsed() < Duration::from_millis(1_100));
    small.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_request_leaves_the_queue_and_takes_nothing() {
    let limiter = limiter("1/s burst 1");
    assert!(limiter.allow::<bool>("k").await.unwrap());

    for _ in 0..300 {
        let gave_up = tokio::time::timeout(Duration::from_millis(1), limiter.wait("k", 1, LONG)).await;
        assert!(gave_up.is_err());
    }

    // Most of the second has passed, and its token was not taken.
    let start = Instant::now();
    limiter.wait("k", 1, LONG).await.unwrap();

    assert!(
        start.elapsed() < Duration::from_millis(750),
        "{:?}",
        start.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_would_be_too_long_is_denied_at_once() {
    let limiter = limiter("1/min burst 1");
    assert!(limiter.allow::<bool>("k").await.unwrap());

    let start = Instant::now();
    let result = limiter.wait("k", 1, Duration::from_secs(10)).await;
    assert_matches!(result, Err(Refusal::Denied(_)));
    assert!(start.elapsed() < Duration::from_millis(10));
    assert_matches!(limiter.wait("k", 2, LONG).await, Err(Refusal::NeverFits(1)));
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_is_too_long_is_left_in_time() {
    let limiter = limiter("1/min burst 1");
    assert!(limiter.allow::<bool>("k").await.unwrap());

    let first = tokio::spawn({
        let limiter = Arc::clone(&limiter);
        async move { limiter.wait("k", 1, LONG).await.unwrap() }
    });
    tokio::task::yield_now().await;

    let start = Instant::now();
    let result = limiter.wait("k", 1, Duration::from_secs(10)).await;
    assert_matches!(result, Err(Refusal::Denied(_)));

    assert!(
        start.elapsed() <= Duration::from_millis(10_010),
        "{:?}",
        start.elapsed()
    );

    first.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn as_long_as_it_takes_is_written_as_the_longest_time() {
    for at_most in [Duration::from_secs(u64::from(u32::MAX)), Duration::MAX] {
        let limiter = limiter("10/s burst 1");
        for _ in 0..3 {
            limiter.wait("k", 1, at_most).await.unwrap();
        }
    }
}

/// A limiter that spaces out admitted requests: 5 a second.
fn queue() -> RateLimiter<Memory<Vec<u8>, Limit, TokioClock>> {
    let store = Memory::builder().clock(TokioClock::new()).build().unwrap();
    let quota = "5/s burst 10".parse().unwrap();
    RateLimiter::new(store, Limit::new(Algorithm::LeakyBucketQueue, quota).unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_queue_lets_its_callers_go_one_by_one() {
    let limiter = queue();
    let start = Instant::now();

    for index in 0..5 {
        limiter.wait("k", 1, LONG).await.unwrap();
        let due = index * Duration::from_millis(200);
        let after = start.elapsed();
        assert!(
            after >= due && after <= due + Duration::from_millis(20),
            "{index} after {after:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_is_longer_than_the_wait_is_not_entered() {
    let limiter = queue();
    assert!(limiter.acquire("k", 5).await.unwrap().is_allowed());

    for _ in 0..10 {
        let result = limiter.wait("k", 1, Duration::from_millis(100)).await;
        assert_matches!(result, Err(Refusal::Denied(_)));
    }

    let start = Instant::now();
    limiter.wait("k", 1, LONG).await.unwrap();

    assert!(
        start.elapsed() <= Duration::from_millis(1_020),
        "{:?}",
        start.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_without_waiting_gets_what_the_queue_grants_now() {
    let limiter = queue();
    for _ in 0..3 {
        let mut allowed = 0;
        for _ in 0..20 {
            allowed += u32::from(limiter.allow::<bool>("k").await.unwrap());
        }
        assert_eq!(allowed, 1);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_limiter_in_memory_waits_with_any_type_of_key() {
    let by_text = KeyedLimiter::<String, _>::keyed_with_clock("1/min", TokioClock::new()).unwrap();
    let by_number = KeyedLimiter::<u64, _>::keyed_with_clock("1/min", TokioClock::new()).unwrap();
    let start = Instant::now();

    let task = tokio::spawn(async move {
        assert!(by_text.try_allow::<bool>("ann").unwrap());
        by_text.wait("ann", 1, LONG).await.unwrap();
        by_text.wait("bob", 1, Duration::ZERO).await.unwrap();

        by_number.wait(&7, 1, LONG).await.unwrap();
        by_number.wait(&7, 1, Duration::from_secs(59)).await.unwrap_err()
    });

    let denial = rate_limiter::Error::from(task.await.unwrap());
    assert_eq!(denial.retry_after(), Some(Duration::from_secs(60)));
    assert_eq!(start.elapsed(), Duration::from_secs(60));
}

#[tokio::test]
async fn the_type_of_the_key_may_be_left_to_inference() {
    let of_bytes = RateLimiter::keyed("1/h").unwrap();
    of_bytes.wait("ann", 1, LONG).await.unwrap();

    let of_text = RateLimiter::keyed("1/h").unwrap();
    assert!(of_text.try_allow::<bool>("ann").unwrap());
    of_text.wait("bob", 1, LONG).await.unwrap();

    let by_default: KeyedLimiter = RateLimiter::keyed("1/h").unwrap();
    by_default.wait("ann", 1, LONG).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_limiter_without_keys_serves_waiting_callers_in_order() {
    const SECOND: Duration = Duration::from_secs(1);

    for text in ["1/s", "1/s sliding-window-log", "1/s burst 9 leaky-bucket-queue"] {
        let direct = Direct::with_clock(text.parse().unwrap(), TokioClock::new());
        let start = Instant::now();
        let served_after = async |max_wait| direct.wait(1, max_wait).await.ok().map(|()| start.elapsed());

        // The third caller gives up, and so does not delay the fourth.
        let times = tokio::join!(biased; served_after(LONG), served_after(LONG), served_after(SECOND / 2), served_after(LONG));
        assert_eq!(
            times,
            (Some(Duration::ZERO), Some(SECOND), None, Some(2 * SECOND)),
            "{text}"
        );
        assert!(direct.wait(0, LONG).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn plans_that_count_different_things_wait_separately() {
    let plan = |counted| Plan::counting(counted, "pro", "1/min".parse().unwrap()).unwrap();
    let (exports, searches) = (plan("exports"), plan("searches"));
    let keyed = KeyedLimiter::<u64, _>::keyed_with_clock("9/s", TokioClock::new()).unwrap();
    let of_bytes = limiter("9/s");

    for is_keyed in [true, false] {
        let start = Instant::now();
        let served_after = async |plan| {
            let result = if is_keyed {
                keyed.under(plan).wait(&7, 1, LONG).await
            } else {
                of_bytes.under(plan).wait("ann", 1, LONG).await
            };
            result.unwrap();
            start.elapsed().as_secs()
        };

        let seconds =
            tokio::join!(biased; served_after(&exports), served_after(&exports), served_after(&searches));
        assert_eq!(seconds, (0, 60, 0));
    }
}
