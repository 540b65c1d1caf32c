//! Leased permits are taken from the quota first, used once, and given back if they are not used.

use std::{sync::Arc, time::Duration};

use clock::ManualClock;
use rate_limiter::{
    Decision, ErrorKind, Limit, Memory, Result, Store,
    backend::{Capability, Remaining, Request, Response},
    lease::{LeaseBuilder, Leased},
};
use tokio::sync::Semaphore;

type Source = Arc<dyn rate_limiter::DynStore>;

fn limit(quota: &str) -> Limit {
    Limit::token_bucket(quota.parse().unwrap()).unwrap()
}

/// Two processes that lease from one store.
fn processes(
    configure: impl Fn(LeaseBuilder) -> LeaseBuilder,
) -> (Source, [Leased<Source, ManualClock>; 2], ManualClock) {
    let clock = ManualClock::new();
    let source: Source = Arc::new(
        Memory::builder()
            .clock(clock.clone())
            .build::<Vec<u8>, Limit>()
            .unwrap(),
    );

    let leased = || {
        configure(Leased::builder())
            .clock(clock.clone())
            .build(Arc::clone(&source))
            .unwrap()
    };

    let processes = [leased(), leased()];
    (source, processes, clock)
}

async fn left(source: &Source, limit: &Limit) -> u32 {
    let clock_stands_still = source
        .decide(b"k", limit, Request::TakeUpTo(u32::MAX), None)
        .await
        .unwrap();
    Store::refund(
        source,
        b"k",
        limit,
        clock_stands_still.taken.max(1),
        clock_stands_still.at,
    )
    .await
    .unwrap();

    clock_stands_still.taken
}

async fn allows(process: &Leased<Source, ManualClock>, limit: &Limit, cost: u32) -> bool {
    process
        .decide(b"k", limit, Request::Take(cost), None)
        .await
        .unwrap()
        .decision
        .is_allowed()
}

#[tokio::test]
async fn a_request_to_a_queue_uses_the_batch_that_try_acquire_has_started() {
    let limit: Limit = "10/s leaky-bucket-queue".parse().unwrap();
    let (_, [process, _], _) = processes(|builder| builder);

    assert_eq!(process.try_acquire(b"k", &limit, 1).unwrap(), None);
    assert!(allows(&process, &limit, 1).await);
    assert_eq!(process.stats().direct, 0);
}

#[tokio::test]
async fn processes_admit_the_quota_together_and_no_more() {
    let limit = limit("10000/s burst 1000");
    let (source, processes, clock) = processes(|builder| builder);

    let mut admitted = 0_u64;
    for _ in 0..2_000 {
        for process in &processes {
            for _ in 0..10 {
                admitted += u64::from(allows(process, &limit, 1).await);
            }
        }
        clock.advance(Duration::from_micros(500));
    }

    // A second has passed, and twice the quota was requested.
    assert!(admitted <= 11_000, "{admitted}");
    let most_missing = 2 * 100 + 20;
    assert!(
        admitted + u64::from(left(&source, &limit).await) >= 11_000 - most_missing,
        "{admitted}"
    );

    for process in &processes {
        // The first process closes the source that both share.
        let _ = process.close().await;
    }

    let stats = processes.iter().map(Leased::stats).fold((0, 0), |sum, stats| {
        (
            sum.0 + stats.leased + stats.direct - stats.given_back - stats.lost,
            sum.1 + stats.trips,
        )
    });

    assert_eq!(stats.0, admitted, "each permit is used once or given back");
    assert!(stats.1 < admitted / 5, "{} trips for {admitted} permits", stats.1);
}

#[tokio::test]
async fn a_lot_that_is_not_used_is_given_back_when_its_lease_ends() {
    let limit = limit("1000/s burst 1000");
    let (source, [process, _], clock) =
        processes(|builder| builder.lease_duration(Duration::from_millis(100)));

    let mut used = 0;
    while process.stats().leased < 50 {
        assert!(allows(&process, &limit, 1).await);
        used += 1;
    }

    let held = process.stats().leased - used;
    assert!(held > 0);
    clock.advance(Duration::from_millis(100));
    assert!(allows(&process, &limit, 1).await, "a new lease");
    assert_eq!(process.stats().given_back, held);
    assert!(left(&source, &limit).await > 900);
}

#[tokio::test]
async fn what_is_used_up_is_denied_here_until_a_lot_has_flowed_in() {
    let limit = limit("100/s burst 5");
    let (_, [process, _], clock) = processes(|builder| builder);
    for _ in 0..5 {
        assert!(allows(&process, &limit, 1).await);
    }

    assert!(!allows(&process, &limit, 1).await);
    let trips = process.stats().trips;

    let Some(Decision::Denied { retry_after }) = process.try_acquire(b"k", &limit, 1).unwrap() else {
        panic!("it is known to be used up")
    };

    for _ in 0..1_000 {
        assert!(!allows(&process, &limit, 1).await);
    }

    assert_eq!(
        process.stats().trips,
        trips,
        "no trip is made for what is not there"
    );

    clock.advance(retry_after);
    assert!(allows(&process, &limit, 1).await);
}

#[tokio::test]
async fn a_cost_above_a_lot_is_taken_from_the_source() {
    let limit = limit("1000/s burst 1000");
    let (source, [process, _], _clock) = processes(|builder| builder);
    assert!(allows(&process, &limit, 900).await);
    assert_eq!(left(&source, &limit).await, 100);

    let never = process
        .decide(b"k", &limit, Request::Take(2_000), None)
        .await
        .unwrap()
        .decision;
    assert_eq!(never, Decision::NeverFits { burst: 1_000 });
}

#[tokio::test]
async fn what_is_refunded_is_given_out_again() {
    let limit = limit("1000/s burst 10");
    let (_, [process, _], _clock) = processes(|builder| builder);

    let mut taken = Vec::new();
    for _ in 0..10 {
        taken.push(
            process
                .decide(b"k", &limit, Request::Take(1), None)
                .await
                .unwrap(),
        );
    }

    assert!(!allows(&process, &limit, 1).await);
    process.refund(b"k", &limit, 1, taken[9].at).await.unwrap();
    assert!(allows(&process, &limit, 1).await);
    assert!(!allows(&process, &limit, 1).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_requests_lose_no_permits() {
    let limit = limit("100000/day burst 100000");
    let (_, [process, _], _clock) = processes(|builder| builder.max_batch(1_000));
    let process = Arc::new(process);

    let mut admitted = 0;
    for turn in 0..10_000_u32 {
        let mut ask = Box::pin(process.decide(b"k", &limit, Request::Take(1), None));
        // Polled once, and dropped if it has to wait.
        let polled = std::future::poll_fn(|context| std::task::Poll::Ready(ask.as_mut().poll(context))).await;
        if let std::task::Poll::Ready(response) = polled {
            admitted += u64::from(response.unwrap().decision.is_allowed());
        }

        if turn % 16 == 0 {
            tokio::task::yield_now().await;
        }
    }

    process.close().await.unwrap();
    let stats = process.stats();
    assert_eq!(
        stats.leased + stats.direct - stats.given_back - stats.lost,
        admitted
    );
}

/// A source that delays its responses.
#[derive(Debug)]
struct Slow {
    memory: Memory<Vec<u8>>,
    answers: Semaphore,
    asked: Semaphore,
}

impl Store for Slow {
    fn capability(&self) -> Capability {
        self.memory.capability()
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        let response = self.memory.decide(key, limit, request, parts).await;
        self.asked.add_permits(1);
        self.answers.acquire().await.unwrap().forget();
        response
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        self.memory.refund(key, limit, cost, taken_at).await
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        self.memory.reset_key(key, limit).await
    }

    async fn health(&self) -> Result<()> {
        self.memory.health().await
    }

    async fn close(&self) -> Result<()> {
        self.memory.close().await
    }
}

#[tokio::test]
async fn what_arrives_while_it_closes_is_given_back() {
    let limit = limit("1000/s burst 1000");
    let source = Slow {
        memory: Memory::default(),
        answers: Semaphore::new(0),
        asked: Semaphore::new(0),
    };

    let process = Leased::builder().build(source).unwrap();
    let (asked, closed, ()) = tokio::join!(biased; process.decide(b"k", &limit, Request::Take(1), None), process.close(), async {
        process.source().asked.acquire().await.unwrap().forget();
        process.source().answers.add_permits(1);
    });

    closed.unwrap();
    assert_eq!(asked.unwrap_err().kind(), ErrorKind::Closed);

    let stats = process.stats();
    assert_eq!((stats.leased, stats.given_back, stats.lost), (1, 1, 0));
}

#[tokio::test]
async fn bad_input_is_refused_and_a_closed_lease_says_so() {
    let (_, [process, _], _clock) = processes(|builder| builder);
    let limit = limit("1/s");
    let kind = |result: Result<_>| result.map(|_: Response| ()).unwrap_err().kind();
    assert_eq!(
        kind(process.decide(b"k", &limit, Request::Take(0), None).await),
        ErrorKind::Invalid
    );
    process.close().await.unwrap();
    assert_eq!(
        kind(process.decide(b"k", &limit, Request::Take(1), None).await),
        ErrorKind::Closed
    );

    let source = || Memory::<Vec<u8>>::default();
    assert_eq!(
        Leased::builder().max_batch(0).build(source()).unwrap_err().kind(),
        ErrorKind::Config
    );

    assert_eq!(
        Leased::builder()
            .lease_duration(Duration::ZERO)
            .build(source())
            .unwrap_err()
            .kind(),
        ErrorKind::Config
    );
}

#[tokio::test]
async fn permits_that_were_given_back_are_not_given_out_again() {
    let limit = limit("1000/s burst 1000");
    let lasts = Duration::from_millis(1);
    let (source, processes, clock) = processes(|builder| builder.lease_duration(lasts));
    let mut admitted = 0;

    // Each lease expires while most of its permits are left.
    for turn in 0..1_000 {
        admitted += u32::from(allows(&processes[turn % 2], &limit, 1).await);
        clock.advance(lasts);
    }

    let given_back: u64 = processes.iter().map(|process| process.stats().given_back).sum();
    assert!(given_back > 1_000, "{given_back}");

    for process in &processes {
        while allows(process, &limit, 1).await {
            admitted += 1;
        }
    }

    admitted += left(&source, &limit).await;
    assert!(admitted <= 2_000, "{admitted} in a second");
}

#[tokio::test]
async fn a_late_refund_reaches_the_other_processes() {
    let limit = limit("1/day burst 1");
    let lasts = Duration::from_secs(1);
    let (_, [process, other], clock) = processes(|builder| builder.lease_duration(lasts));
    let taken = process
        .decide(b"k", &limit, Request::Take(1), None)
        .await
        .unwrap();
    assert!(taken.decision.is_allowed() && !allows(&other, &limit, 1).await);
    clock.advance(lasts);
    process.refund(b"k", &limit, 1, taken.at).await.unwrap();

    // After a denial, the source is not queried again before permits can have flowed in.
    let response = other
        .source()
        .decide(b"k", &limit, Request::Take(1), None)
        .await
        .unwrap();
    assert!(response.decision.is_allowed());
}

#[tokio::test]
async fn a_reset_ends_the_denial_of_a_lease() {
    let (_source, [leased, _], _clock) = processes(|builder| builder);
    let limiter = rate_limiter::RateLimiter::new(leased, limit("1/h"));
    assert!(limiter.allow::<bool>("k").await.unwrap() && !limiter.allow::<bool>("k").await.unwrap());

    limiter.reset("k").await.unwrap();
    assert!(limiter.allow::<bool>("k").await.unwrap() && !limiter.allow::<bool>("k").await.unwrap());
}

/// A source that stays open when it is closed.
#[derive(Debug)]
struct AlwaysOpen(Source);

impl Store for AlwaysOpen {
    fn capability(&self) -> Capability {
        Capability::new("always-open")
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        Store::decide(&self.0, key, limit, request, parts).await
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        Store::refund(&self.0, key, limit, cost, taken_at).await
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        Store::reset_key(&self.0, key, limit).await
    }

    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn a_closed_lease_rejects_calls_even_if_its_source_accepts_them() {
    let (source, ..) = processes(|builder| builder);
    let leased = Leased::builder().build(AlwaysOpen(Arc::clone(&source))).unwrap();
    let limit = limit("10/s");
    leased.close().await.unwrap();

    // A cost of 5 is more than a batch, so it would go to the source directly.
    let results = [
        leased
            .decide(b"k", &limit, Request::Take(1), None)
            .await
            .map(drop),
        leased
            .decide(b"k", &limit, Request::Take(5), None)
            .await
            .map(drop),
        leased.refund(b"k", &limit, 1, 0).await,
        leased.refund(b"k", &limit, 5, 0).await,
        leased.reset_key(b"k", &limit).await,
        leased.health().await,
    ];
    assert_eq!(
        results.map(|result| result.unwrap_err().kind()),
        [ErrorKind::Closed; 6]
    );
    assert_eq!((leased.stats().trips, left(&source, &limit).await), (0, 10));
}
