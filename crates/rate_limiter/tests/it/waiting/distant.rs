//! Waiting on a store that takes time to reply.

use std::{assert_matches, time::Duration};

use rate_limiter::{
    Limit, Memory, RateLimiter, Refusal, Result, SharedLimiter, Store, Time, TokioClock,
    backend::{Capability, Remaining, Request, Response},
};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

use super::LONG;

const ROUND_TRIP: Duration = Duration::from_millis(5);

/// A store that panics if it has more concurrent requests than its semaphore has permits.
#[derive(Debug)]
struct Distant(Memory<Vec<u8>, Limit, TokioClock>, Semaphore);

impl Store for Distant {
    fn capability(&self) -> Capability {
        Capability::new("distant")
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        _: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        let _request = self.1.try_acquire().unwrap();
        let response = self.0.try_decide(key, limit, request);
        sleep_until(Instant::now() + ROUND_TRIP).await;
        response
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        self.0.try_refund(key, limit, cost, taken_at)
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        self.0.try_reset(key, limit)
    }

    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        self.0.close().await
    }
}

fn limiter(limit: &str) -> SharedLimiter {
    limiter_with_capacity(limit, Semaphore::MAX_PERMITS)
}

fn limiter_with_capacity(limit: &str, requests: usize) -> SharedLimiter {
    let memory = Memory::builder()
        .clock(TokioClock::starting_at(Time::ZERO))
        .build()
        .unwrap();
    RateLimiter::new(Distant(memory, Semaphore::new(requests)), limit.parse().unwrap()).into_shared()
}

/// Starts `count` callers in order. Each returns its position if it is allowed.
async fn start_callers(limiter: &SharedLimiter, count: u32, max_wait: Duration) -> JoinSet<Option<u32>> {
    let mut callers = JoinSet::new();
    for position in 0..count {
        let limiter = limiter.clone();
        callers.spawn(async move {
            match limiter.wait("k", 1, max_wait).await {
                Ok(()) => Some(position),
                Err(Refusal::Denied(_)) => None,
                Err(other) => panic!("{other}"),
            }
        });
        tokio::task::yield_now().await;
    }
    callers
}

#[tokio::test(start_paused = true)]
async fn callers_on_a_full_bucket_share_one_round_trip() {
    let (limiter, start) = (limiter("150/h"), Instant::now());
    let callers = start_callers(&limiter, 200, Duration::ZERO).await;

    assert_eq!(callers.join_all().await.into_iter().flatten().count(), 150);
    assert_eq!(start.elapsed(), ROUND_TRIP);
}

#[tokio::test(start_paused = true)]
async fn a_queue_moves_at_the_rate_of_the_quota_and_not_of_the_round_trips() {
    let limiter = limiter("1000/s");
    assert!(limiter.acquire("k", 1_000).await.unwrap().is_allowed());

    let start = Instant::now();
    let callers = start_callers(&limiter, 500, LONG).await;
    assert_eq!(callers.join_all().await.into_iter().flatten().count(), 500);
    assert!(
        start.elapsed() < Duration::from_millis(550),
        "{:?}",
        start.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_caller_whose_tokens_were_taken_by_someone_else_keeps_its_place() {
    let limiter = limiter("2/s fixed-window");
    let window_end = Instant::now() + Duration::from_secs(1);
    assert!(limiter.acquire("k", 2).await.unwrap().is_allowed());

    let mut callers = JoinSet::new();
    for position in 0..6 {
        let limiter = limiter.clone();
        callers.spawn(async move {
            limiter.wait("k", 1, LONG).await.unwrap();
            position
        });
        sleep_until(Instant::now() + 2 * ROUND_TRIP).await;
    }

    // The first caller has been told of a second token, which is gone before the next caller asks for it.
    sleep_until(window_end + ROUND_TRIP * 3 / 2).await;
    assert!(limiter.allow::<bool>("k").await.unwrap());

    let order = callers.join_all().await;
    assert!(order[..3].contains(&1), "{order:?}");
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_callers_does_not_flood_the_store() {
    for (limit, max_requests) in [("10/s", 32), ("100/min", 100), ("100/s and 5000/h", 100)] {
        let limiter = limiter_with_capacity(limit, max_requests);
        let callers = start_callers(&limiter, 200, LONG).await;
        assert_eq!(callers.join_all().await.into_iter().flatten().count(), 200);
    }
}

#[tokio::test(start_paused = true)]
async fn callers_on_a_full_bucket_pass_even_if_their_wait_ends_in_the_queue() {
    for round_trips in 0..4 {
        let callers = start_callers(&limiter("200/h"), 200, round_trips * ROUND_TRIP).await;
        assert_eq!(callers.join_all().await.into_iter().flatten().count(), 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_at_its_deadline_does_not_overtake_one_that_waits_for_tokens() {
    let limiter = limiter("10/s");
    assert!(limiter.acquire("k", 5).await.unwrap().is_allowed());

    let after_the_denial = async {
        sleep_until(Instant::now() + 2 * ROUND_TRIP).await;
        limiter.wait("k", 1, 2 * ROUND_TRIP).await
    };
    let (large, small) = tokio::join!(limiter.wait("k", 10, LONG), after_the_denial);
    assert_matches!((large, small), (Ok(()), Err(Refusal::Denied(_))));
}

#[tokio::test(start_paused = true)]
async fn callers_do_not_take_turns_if_there_is_nothing_to_wait_for() {
    let [exhausted, shadowed, closed] = [limiter("1/day"), limiter("1/day").shadow(), limiter("1/day")];
    for limiter in [&exhausted, &shadowed] {
        assert!(limiter.allow::<bool>("k").await.unwrap());
    }
    closed.close().await.unwrap();

    for (limiter, round_trips) in [(exhausted, 2), (shadowed, 1), (closed, 3)] {
        let start = Instant::now();
        let wait = || limiter.wait("k", 1, LONG);
        let _ = tokio::join!(wait(), wait(), wait(), wait());
        assert_eq!(start.elapsed(), ROUND_TRIP);

        // Only 32 callers may ask at once. Each final denial admits one more, and shadow mode admits all. An
        // error does not, because the store may be overloaded.
        let (start, mut callers) = (Instant::now(), JoinSet::new());
        for limiter in vec![limiter; 96] {
            callers.spawn(async move { limiter.wait("k", 1, LONG).await });
        }
        callers.join_all().await;
        assert_eq!(start.elapsed(), round_trips * ROUND_TRIP);
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_batch_that_cannot_wait_does_not_crawl_through_the_queue() {
    for (limiter, round_trips) in [(limiter("1/day").shadow(), 1), (limiter("1/day"), 6)] {
        assert!(limiter.allow::<bool>("k").await.unwrap());

        let start = Instant::now();
        start_callers(&limiter, 2_000, LONG).await.join_all().await;
        assert_eq!(start.elapsed(), round_trips * ROUND_TRIP);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_within_the_quota_does_not_wait_for_futures_that_nobody_polls() {
    let limiter = limiter("5000/h");
    // This is the state of a `buffer_unordered` while the body of its loop runs.
    let mut stalled: Vec<_> = (0..100).map(|_| Box::pin(limiter.wait("k", 1, LONG))).collect();
    for call in &mut stalled {
        timeout(Duration::ZERO, call).await.unwrap_err();
    }

    let start = Instant::now();
    limiter.wait("k", 1, LONG).await.unwrap();
    assert_eq!(start.elapsed(), ROUND_TRIP);
}

#[tokio::test(start_paused = true)]
async fn a_burst_on_an_empty_bucket_passes_at_the_rate_of_the_quota() {
    let limiter = limiter("1000/s fixed-window");
    assert!(limiter.acquire("k", 1_000).await.unwrap().is_allowed());

    let callers = start_callers(&limiter, 500, Duration::from_millis(1_100)).await;
    assert_eq!(callers.join_all().await.into_iter().flatten().count(), 500);
}

#[tokio::test(start_paused = true)]
async fn traffic_within_its_quota_waits_only_for_its_own_round_trip() {
    for (limit, per_millisecond) in [("2000/s burst 1", 1), ("20000/s", 10)] {
        let (limiter, start) = (limiter(limit), Instant::now());
        let mut groups = Vec::new();
        for millis in 1..=50 {
            sleep_until(start + Duration::from_millis(millis)).await;
            groups.push(start_callers(&limiter, per_millisecond, LONG).await);
        }

        for callers in groups {
            assert!(callers.join_all().await.iter().all(Option::is_some));
        }
        assert_eq!(start.elapsed(), Duration::from_millis(50) + ROUND_TRIP, "{limit}");
    }
}
