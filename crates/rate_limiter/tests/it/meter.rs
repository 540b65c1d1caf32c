//! `check` and `meter`, whose denials are errors.

use std::{
    assert_matches,
    cell::Cell,
    error,
    future::pending,
    rc::Rc,
    task::{Context, Waker},
    time::Duration,
};

use rate_limiter::{Error, ErrorKind, ManualClock, RateLimiter, Refusal, Result, Retry, SharedLimiter};

fn limiter(limit: &str) -> SharedLimiter {
    RateLimiter::keyed_with_clock(limit, ManualClock::new())
        .unwrap()
        .into_shared()
}

async fn left(limiter: &SharedLimiter) -> u64 {
    limiter.remaining("ann").await.unwrap().tokens
}

async fn uses(tokens: u32) -> Result<(&'static str, u32)> {
    tokio::task::yield_now().await;
    Ok(("reply", tokens))
}

#[tokio::test]
async fn a_check_fails_with_the_time_to_wait() {
    for limit in ["1/min", "1/min burst 9 leaky-bucket-queue"] {
        let limiter = limiter(limit);
        limiter.check("ann").await.unwrap();

        // The second denial shows that the first has left the queue.
        for _ in 0..2 {
            let error = Error::from(limiter.check("ann").await.unwrap_err());
            assert_eq!(
                (error.kind(), error.retry()),
                (ErrorKind::Overloaded, Retry::Safe)
            );
            assert_eq!(error.retry_after(), Some(Duration::from_secs(60)), "{limit}");
        }
    }
}

#[tokio::test]
async fn work_costs_what_it_has_used() {
    for (used, expected) in [(0, 1_000), (120, 880), (500, 500), (700, 300), (5_000, 0)] {
        let limiter = limiter("1000/month");
        assert_eq!(limiter.meter("ann", 500, uses(used)).await.unwrap(), "reply");
        assert_eq!(left(&limiter).await, expected, "{used}");
    }
}

/// Neither the work nor its error is `Send`.
#[tokio::test]
async fn work_that_fails_costs_nothing() {
    let limiter = limiter("1000/month");
    let left_meanwhile = Rc::new(Cell::new(0));

    let work = async {
        left_meanwhile.set(left(&limiter).await);
        Err::<((), u32), Box<dyn error::Error>>("the model is busy".into())
    };
    let error = limiter.meter("ann", 500, work).await.unwrap_err();

    assert_eq!(error.to_string(), "the model is busy");
    assert_eq!((left_meanwhile.get(), left(&limiter).await), (500, 1_000));
}

#[tokio::test]
async fn work_that_is_dropped_costs_its_estimate() {
    let limiter = limiter("1000/month");
    let mut call = Box::pin(limiter.meter("ann", 300, pending::<Result<((), u32)>>()));
    assert!(
        call.as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    drop(call);

    tokio::task::yield_now().await;
    assert_eq!(left(&limiter).await, 700);
}

#[tokio::test]
async fn work_without_tokens_does_not_start() {
    let limiter = limiter("1000/month");
    limiter.meter("ann", 1, uses(600)).await.unwrap();

    let has_started = Cell::new(false);
    let work = async || {
        has_started.set(true);
        Ok(((), 1))
    };
    assert_matches!(limiter.meter("ann", 500, work()).await, Err(Refusal::Denied(_)));
    assert_matches!(
        limiter.meter("ann", 1_001, work()).await,
        Err(Refusal::NeverFits(1_000))
    );
    assert!(!has_started.get());
}

#[tokio::test]
async fn a_store_that_fails_after_the_work_does_not_cost_the_reply() {
    for used in [100, 900] {
        let limiter = limiter("1000/month");
        let work = async {
            limiter.close().await?;
            uses(used).await
        };
        assert_eq!(limiter.meter("ann", 500, work).await.unwrap(), "reply");
    }
}

#[cfg(all(feature = "lease", feature = "fallback"))]
#[tokio::test]
async fn each_quota_pays_what_it_has_through_a_lease_and_a_fallback() {
    use rate_limiter::{
        fallback::{Fallback, OnOutage},
        lease::Leased,
    };

    let source = limiter("100/h and 1000/month");
    let fallback = Fallback::builder(OnOutage::Deny).build(source.store().clone());
    let leased = Leased::builder().build(fallback.unwrap()).unwrap();

    let wrapped = RateLimiter::new(leased, source.limit().clone());
    wrapped.meter("ann", 10, uses(250)).await.unwrap();
    assert_eq!(source.remaining("ann").await.unwrap().by_part, [0, 750]);
}
