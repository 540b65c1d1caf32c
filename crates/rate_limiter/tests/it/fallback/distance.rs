//! A store that is healthy, but far away. Time is the paused clock of the runtime.

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use clock::ManualClock;
use rate_limiter::{
    ErrorKind, Limit, Memory, Result, Store,
    backend::{Capability, Remaining, Request, Response},
    fallback::{Fallback, FallbackBuilder, OnOutage},
};
use tokio::time::{Instant, sleep};

const SILENT: u64 = 3_600_000;

/// A store whose decisions take some time.
#[derive(Debug)]
struct Distant {
    store: Memory<Vec<u8>>,
    latency_ms: AtomicU64,
}

impl Store for Distant {
    fn capability(&self) -> Capability {
        Capability::new("distant")
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        sleep(Duration::from_millis(self.latency_ms.load(SeqCst))).await;
        self.store.decide(key, limit, request, parts).await
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        self.store.refund(key, limit, cost, taken_at).await
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        self.store.reset_key(key, limit).await
    }

    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

struct Service {
    fallback: Fallback<Distant, ManualClock>,
    clock: ManualClock,
}

/// What the callers of a service have seen.
struct Seen {
    decided_here: u64,
    /// The duration of each decision, in milliseconds.
    waits: Vec<u128>,
}

impl Service {
    fn new(builder: FallbackBuilder) -> Self {
        let clock = ManualClock::new();
        let store = Distant {
            store: Memory::default(),
            latency_ms: AtomicU64::new(0),
        };

        let fallback = builder.clock(clock.clone()).build(store).unwrap();
        Self { fallback, clock }
    }

    /// Makes decisions for `seconds`, with pauses of 50 ms, while the store takes `latency_ms`.
    async fn run(&self, latency_ms: u64, seconds: u64) -> Seen {
        const PAUSE: Duration = Duration::from_millis(50);

        self.fallback.store().latency_ms.store(latency_ms, SeqCst);
        let limit: Limit = "1000/s".parse().unwrap();
        let before = self.fallback.stats().decided_here;
        let end = Instant::now() + Duration::from_secs(seconds);

        let mut waits = Vec::new();
        while Instant::now() < end {
            let started = Instant::now();
            let _ = self
                .fallback
                .decide(b"k", &limit, Request::Take(1), None)
                .await
                .unwrap();
            waits.push(started.elapsed().as_millis());

            sleep(PAUSE).await;
            self.clock.advance(started.elapsed());
        }

        Seen {
            decided_here: self.fallback.stats().decided_here - before,
            waits,
        }
    }
}

fn defaults() -> FallbackBuilder {
    Fallback::builder(OnOutage::Allow)
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_far_away_decides() {
    for latency_ms in [45, 200, 400] {
        let service = Service::new(defaults());
        let seen = service.run(latency_ms, 20).await;

        assert!(seen.decided_here <= 2, "{latency_ms} ms: {}", seen.decided_here);
        service.fallback.health().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_start_does_not_postpone_the_next_long_probe() {
    let service = Service::new(defaults());
    service.run(900, 1).await;
    service.run(200, 1).await;

    assert_eq!(service.run(200, 5).await.decided_here, 0);
}

#[tokio::test(start_paused = true)]
async fn the_deadline_follows_a_store_that_moves() {
    let service = Service::new(defaults());
    service.run(1, 2).await;
    assert_eq!(service.fallback.stats().deadline, Duration::from_millis(40));

    service.run(100, 7).await;
    assert_eq!(service.run(100, 10).await.decided_here, 0);

    service.run(1, 5).await;
    assert_eq!(service.fallback.stats().deadline, Duration::from_millis(40));
}

#[tokio::test(start_paused = true)]
async fn an_outage_delays_few_decisions_and_none_beyond_half_a_second() {
    let service = Service::new(defaults());
    service.run(1, 2).await;

    let short_outage = service.run(SILENT, 4).await;
    assert_eq!(short_outage.waits.iter().max(), Some(&40));

    let waits = service.run(SILENT, 60).await.waits;
    assert_eq!(waits.iter().max(), Some(&500));
    assert!(waits.iter().filter(|wait| **wait > 40).count() <= 12);
}

#[tokio::test(start_paused = true)]
async fn a_deadline_that_is_set_is_kept_and_its_effect_is_reported() {
    let log = testkit::Log::start();

    let service = Service::new(defaults().deadline(Duration::from_millis(30)));
    let seen = service.run(45, 15).await;
    assert_eq!(seen.decided_here, seen.waits.len() as u64);
    assert_eq!(seen.waits.iter().max(), Some(&30));

    let error = service.fallback.health().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("more than 30ms"), "{error}");

    // A service that a load balancer has taken out gets no request that could end the outage.
    service.clock.advance(Duration::from_secs(5));
    service.fallback.health().await.unwrap();
    service.run(1, 1).await;

    let text = log.text();
    assert_eq!(text.matches("no response within 30ms").count(), 2, "{text}");
    assert_eq!(text.matches("decides again").count(), 1, "{text}");
}
