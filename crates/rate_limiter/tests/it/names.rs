//! Several limits in one store: each has its own state for a key.

use std::sync::Arc;

use clock::ManualClock;
use rate_limiter::{Algorithm, DynStore, Limit, Memory, RateLimiter};

type Limiter = RateLimiter<Arc<dyn DynStore>>;

fn store() -> Arc<dyn DynStore> {
    Arc::new(
        Memory::builder()
            .clock(ManualClock::new())
            .build::<Vec<u8>, Limit>()
            .unwrap(),
    )
}

fn limit(algorithm: Algorithm, quota: &str) -> Limit {
    Limit::new(algorithm, quota.parse().unwrap()).unwrap()
}

async fn allowed(limiter: &Limiter, times: u32) -> u32 {
    let mut allowed = 0;
    for _ in 0..times {
        allowed += u32::from(limiter.allow::<bool>("alice").await.unwrap());
    }
    allowed
}

#[tokio::test]
async fn two_limits_on_one_store_do_not_mix() {
    for algorithm in [
        Algorithm::TokenBucket,
        Algorithm::FixedWindow,
        Algorithm::SlidingWindowLog,
    ] {
        let store = store();
        let logins = RateLimiter::new(Arc::clone(&store), limit(algorithm, "5/h"));
        let calls = RateLimiter::new(store, limit(Algorithm::TokenBucket, "1000/min"));

        let mut sums = (0, 0);
        for _ in 0..100 {
            sums.0 += allowed(&calls, 1).await;
            sums.1 += allowed(&logins, 1).await;
        }

        assert_eq!(sums, (100, 5), "{algorithm}");
    }
}

#[tokio::test]
async fn a_name_is_shared_and_keeps_its_state_when_the_quota_changes() {
    let store = store();
    let new = |quota: &str, name: &str| {
        RateLimiter::new(
            Arc::clone(&store),
            limit(Algorithm::TokenBucket, quota).named(name),
        )
    };

    let mut logins = new("10/h", "logins");
    assert_eq!(allowed(&logins, 20).await, 10);
    assert_eq!(allowed(&new("10/h", "logins"), 1).await, 0, "another process");
    assert_eq!(allowed(&new("10/h", "exports"), 20).await, 10);
    assert_eq!(allowed(&new("5/h", "logins"), 1).await, 0, "the next release");
    logins.set_limit(limit(Algorithm::TokenBucket, "5/h"));
    assert_eq!(allowed(&logins, 1).await, 0, "a change while it runs");
}

/// A store may be used without a limiter, and so without names. Both limits then share one state at the
/// source, which grants slightly more when the quota changes. Leased permits must not be shared, because all
/// of them would be granted.
#[cfg(feature = "lease")]
#[tokio::test]
async fn permits_leased_for_an_unnamed_limit_are_not_granted_under_another() {
    use rate_limiter::{backend::Request, lease::Leased};

    let clock = ManualClock::new();
    let source = Memory::builder()
        .clock(clock.clone())
        .build::<Vec<u8>, Limit>()
        .unwrap();
    let leased = Leased::builder().clock(clock).build(source).unwrap();
    let calls = limit(Algorithm::TokenBucket, "100000/s");
    let logins = limit(Algorithm::TokenBucket, "5/h");

    let mut sum = 0;
    for _ in 0..500 {
        let _ = leased
            .decide(b"alice", &calls, Request::Take(2), None)
            .await
            .unwrap();
        sum += leased
            .decide(b"alice", &logins, Request::Take(1), None)
            .await
            .unwrap()
            .taken;
    }

    assert!(sum < 20, "{sum}");
}

#[cfg(feature = "lease")]
#[tokio::test]
async fn permits_leased_for_a_limit_are_not_granted_under_another() {
    use rate_limiter::lease::Leased;

    let clock = ManualClock::new();
    let source = Memory::builder()
        .clock(clock.clone())
        .build::<Vec<u8>, Limit>()
        .unwrap();
    let leased: Arc<dyn DynStore> = Arc::new(Leased::builder().clock(clock).build(source).unwrap());
    let calls = RateLimiter::new(Arc::clone(&leased), limit(Algorithm::TokenBucket, "100000/s"));
    let logins = RateLimiter::new(leased, limit(Algorithm::TokenBucket, "5/h"));

    let mut sum = 0;
    for _ in 0..500 {
        assert_eq!(allowed(&calls, 2).await, 2);
        sum += allowed(&logins, 1).await;
    }

    assert_eq!(sum, 5);
}
