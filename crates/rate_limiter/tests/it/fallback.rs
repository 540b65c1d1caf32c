//! Decisions while the store does not respond, and afterwards.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use clock::ManualClock;
use rate_limiter::{
    DynStore, Error, ErrorKind, Limit, Memory, RateLimiter, Result, Store,
    backend::{Capability, Remaining, Request, Response},
    fallback::{Fallback, OnOutage},
};

mod distance;

/// A store that can be switched off, and does not report the parts of a limit.
#[derive(Clone, Debug)]
struct Switch {
    store: Arc<dyn DynStore>,
    is_down: Arc<AtomicBool>,
}

impl Switch {
    fn check(&self) -> Result<()> {
        let down = || Error::new(ErrorKind::Unavailable, "switch", "acquire", "switched off");
        if self.is_down.load(Ordering::SeqCst) {
            Err(down())
        } else {
            Ok(())
        }
    }
}

impl Store for Switch {
    fn capability(&self) -> Capability {
        Capability::new("switch")
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        _: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        self.check()?;
        DynStore::decide(&*self.store, key, limit, request, None).await
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        self.check()?;
        DynStore::refund(&*self.store, key, limit, cost, taken_at).await
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        self.check()?;
        DynStore::reset_key(&*self.store, key, limit).await
    }

    async fn health(&self) -> Result<()> {
        self.check()
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

async fn allowed(store: &impl Store, limit: &Limit, times: u32) -> u32 {
    let mut allowed = 0;
    for _ in 0..times {
        allowed += u32::from(
            store
                .decide(b"k", limit, Request::Take(1), None)
                .await
                .unwrap()
                .decision
                .is_allowed(),
        );
    }

    allowed
}

#[tokio::test]
async fn what_the_store_denies_costs_nothing_of_the_local_share() {
    let clock = ManualClock::new();
    let limit = Limit::token_bucket("1/day burst 10".parse().unwrap()).unwrap();

    let store = Arc::new(
        Memory::builder()
            .clock(clock.clone())
            .build::<Vec<u8>, Limit>()
            .unwrap(),
    );

    let switch = Switch {
        store,
        is_down: Arc::default(),
    };
    let on_error = OnOutage::Local { fraction: 1.0 };
    let fallback = Fallback::builder(on_error)
        .clock(clock.clone())
        .build(switch.clone())
        .unwrap();

    switch.is_down.store(true, Ordering::SeqCst);
    assert_eq!(allowed(&fallback, &limit, 1).await, 1, "decided here");
    switch.is_down.store(false, Ordering::SeqCst);
    clock.advance(Duration::from_secs(10));

    // Other processes have used up the whole quota.
    assert_eq!(allowed(&switch, &limit, 20).await, 10);
    assert_eq!(allowed(&fallback, &limit, 20).await, 0);
    switch.is_down.store(true, Ordering::SeqCst);

    assert_eq!(
        allowed(&fallback, &limit, 20).await,
        9,
        "one of ten was taken here"
    );
}

#[tokio::test]
async fn an_outage_costs_a_key_only_what_it_was_granted_meanwhile() {
    for (during, after) in [(0, 100), (2, 98), (10, 90)] {
        let clock = ManualClock::new();
        let limit: Limit = "100/day token-bucket".parse().unwrap();

        let store = Arc::new(
            Memory::builder()
                .clock(clock.clone())
                .build::<Vec<u8>, Limit>()
                .unwrap(),
        );

        let switch = Switch {
            store,
            is_down: Arc::new(true.into()),
        };
        let on_error = OnOutage::Local { fraction: 0.1 };
        let fallback = Fallback::builder(on_error)
            .clock(clock.clone())
            .build(switch.clone())
            .unwrap();

        let _ = Store::decide(&fallback, b"other", &limit, Request::Take(1), None)
            .await
            .unwrap();
        assert_eq!(allowed(&fallback, &limit, during).await, during);
        switch.is_down.store(false, Ordering::SeqCst);
        clock.advance(Duration::from_secs(2));

        assert_eq!(allowed(&fallback, &limit, after / 2).await, after / 2);

        assert_eq!(
            Store::decide(&fallback, b"k", &limit, Request::TakeUpTo(200), None)
                .await
                .unwrap()
                .taken,
            after / 2
        );

        assert_eq!(allowed(&fallback, &limit, 5).await, 0);
        let left = Store::decide(&switch, b"k", &limit, Request::TakeUpTo(200), None)
            .await
            .unwrap()
            .taken;

        assert_eq!(left, 100 - after, "what is refused stays in the store");

        clock.advance(Duration::from_hours(24));
        assert_eq!(allowed(&fallback, &limit, 200).await, 100);
    }
}

#[tokio::test]
async fn a_refund_goes_to_where_the_tokens_were_taken() {
    for (on_error, withheld) in [(OnOutage::Allow, 0), (OnOutage::Local { fraction: 0.5 }, 3)] {
        let clock = ManualClock::new();
        let memory = Memory::builder().max_keys(64).clock(clock.clone());
        let switch = Switch {
            store: Arc::new(memory.build::<Vec<u8>, Limit>().unwrap()),
            is_down: Arc::default(),
        };
        let fallback = Fallback::builder(on_error).max_keys(64).clock(clock.clone());
        let fallback = fallback.build(switch.clone()).unwrap();
        let limiter = RateLimiter::new(fallback, "100/month".parse().unwrap()).into_shared();
        let reserve = async || limiter.reserve("k", 20).await.unwrap();
        let remaining = async || limiter.remaining("k").await.unwrap().tokens;

        let [in_store, lost] = [reserve().await, reserve().await];
        switch.is_down.store(true, Ordering::SeqCst);
        assert!(
            limiter
                .allow::<bool>("another key at the same time")
                .await
                .unwrap()
        );
        clock.advance(Duration::from_secs(2));

        let local = reserve().await;
        for _ in 0..2 {
            reserve().await.commit_part(1).await.unwrap();
        }
        assert_eq!(
            lost.commit_part(0).await.unwrap_err().kind(),
            ErrorKind::Unavailable
        );

        switch.is_down.store(false, Ordering::SeqCst);
        clock.advance(Duration::from_secs(2));
        assert!(limiter.allow::<bool>("probe").await.unwrap());

        local.commit_part(1).await.unwrap();
        assert_eq!(remaining().await, 60 - withheld, "{on_error:?}");
        in_store.commit_part(0).await.unwrap();
        assert_eq!(remaining().await, 80 - withheld, "{on_error:?}");
    }
}

/// A store that never responds.
#[derive(Debug)]
struct Mute;

impl Store for Mute {
    fn capability(&self) -> Capability {
        Capability::new("mute")
    }

    async fn decide(
        &self,
        _: &[u8],
        _: &Limit,
        _: Request,
        _: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        std::future::pending().await
    }

    async fn refund(&self, _: &[u8], _: &Limit, _: u32, _: u64) -> Result<()> {
        std::future::pending().await
    }

    async fn reset_key(&self, _: &[u8], _: &Limit) -> Result<()> {
        std::future::pending().await
    }

    async fn health(&self) -> Result<()> {
        std::future::pending().await
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_decision_that_finds_a_store_mute_waits_and_for_less_than_50_ms() {
    let limit = Limit::token_bucket("1/day burst 10".parse().unwrap()).unwrap();
    let cases = [
        (OnOutage::Allow, 20),
        (OnOutage::Deny, 0),
        (OnOutage::Local { fraction: 0.5 }, 5),
    ];

    for (on_error, expected) in cases {
        let clock = ManualClock::new();
        let fallback = Fallback::builder(on_error)
            .clock(clock.clone())
            .build(Mute)
            .unwrap();

        let start = tokio::time::Instant::now();
        let first = allowed(&fallback, &limit, 1).await;
        let waited = start.elapsed();
        assert!((40..50).contains(&waited.as_millis()), "{on_error:?}: {waited:?}");

        assert_eq!(
            first + allowed(&fallback, &limit, 19).await,
            expected,
            "{on_error:?}"
        );

        assert_eq!(start.elapsed(), waited, "{on_error:?}: later decisions waited");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_failed_probe_lengthens_the_pause() {
    let clock = ManualClock::new();
    let fallback = Fallback::builder(OnOutage::Deny).clock(clock.clone());
    let limiter = RateLimiter::new(fallback.build(Mute).unwrap(), "1/s".parse().unwrap());
    let pause = async || limiter.acquire("k", 1).await.unwrap().retry_after().unwrap();

    // These requests time out together.
    let pauses = tokio::join!(pause(), pause(), pause(), pause());
    assert_eq!(<[_; 4]>::from(pauses), [Duration::from_millis(100); 4]);

    for millis in [200, 400, 800, 1_000, 1_000] {
        clock.advance(pause().await);
        assert_eq!(pause().await, Duration::from_millis(millis));
    }
}

#[tokio::test]
async fn work_is_charged_in_full_while_tokens_are_withheld() {
    let clock = ManualClock::new();
    let switch = Switch {
        store: Arc::new(Memory::builder().clock(clock.clone()).build().unwrap()),
        is_down: Arc::new(AtomicBool::new(true)),
    };
    let fallback = Fallback::builder(OnOutage::Local { fraction: 0.5 }).clock(clock.clone());
    let fallback = fallback.build(switch.clone()).unwrap();
    let limit: Limit = "10/h".parse().unwrap();
    assert_eq!(allowed(&fallback, &limit, 9).await, 5);

    switch.is_down.store(false, Ordering::SeqCst);
    clock.advance(Duration::from_secs(1));
    let charge = Store::decide(&fallback, b"k", &limit, Request::Charge(8), None);
    assert_eq!(charge.await.unwrap().taken, 8);
    assert_eq!(allowed(&switch, &limit, 9).await, 2);
}

#[tokio::test]
async fn a_reset_refills_the_local_share_and_reports_a_store_that_is_down() {
    let store = Switch {
        store: Arc::new(Memory::<Vec<u8>>::default()),
        is_down: Arc::new(AtomicBool::new(true)),
    };
    let fallback = Fallback::builder(OnOutage::Local { fraction: 0.5 })
        .build(store)
        .unwrap();
    let limit = Limit::token_bucket("4/h".parse().unwrap())
        .unwrap()
        .named("logins");
    assert_eq!(allowed(&fallback, &limit, 9).await, 2);

    let error = Store::reset_key(&fallback, b"k", &limit).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(allowed(&fallback, &limit, 9).await, 2);
}

#[cfg(feature = "tower")]
#[test]
fn a_store_that_reports_no_parts_gets_lower_bounds_in_the_fields() {
    use rate_limiter::tower::RateLimitLayer;
    use tower_layer::Layer as _;

    use crate::tower::{Mock, call, remaining, request, user};

    let store = Switch {
        store: Arc::new(Memory::<Vec<u8>>::default()),
        is_down: Arc::default(),
    };
    let limiter = RateLimiter::new(store, "10/s and 24/day fixed-window".parse().unwrap());
    let layer = RateLimitLayer::builder(limiter.into_shared(), user);

    let response = call(&mut layer.build().unwrap().layer(Mock::default()), request("ann"));
    assert_eq!(
        remaining(&response),
        r#""default-24/day";r=9;t=32400;a=9;w=32400, "default-10/s";r=9;t=1;a=9;w=1"#
    );
}
