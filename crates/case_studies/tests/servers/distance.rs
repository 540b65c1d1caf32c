//! Patterns with their default options make progress, and stay safe, if a round trip to their server takes 150 ms.
//!
//! Each `Backend` has its own connections, and stands for a process. The tests assert no speed, but leases depend on
//! real time, so each test runs alone.

use std::{
    collections::HashSet,
    future::pending,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use backends::{Backend, Error, HandlerResult, Result};
use cqrs::{Aggregates, CommandIds, EventHandler, Reactor, Recorded};
use futures_util::future::try_join_all;
use rate_limiter::RateLimiter;
use saga::{Call, DynSagaLog, Engine, Saga, Step};
use streams::{Consumer, Delivery, Handoff, Options, Record, Stream as _, handoff::Target};
use testkit::{
    Backend as Server, Direction, Failed, FaultProxy, PostgresServer, RedisServer, Setup, Test, Trials,
    block_on, tests,
};
use tokio::time::{Instant, interval, sleep, timeout};

use crate::{
    examples::{Account, AccountEvent, Outcome},
    rights::NAME,
};

#[cfg(feature = "kafka")]
mod kafka;

const ROUND_TRIP: Duration = Duration::from_millis(150);
/// Several times as long as any test needs.
const DEADLINE: Duration = Duration::from_mins(2);
/// An item's key is its number modulo this.
const KEYS: u64 = 200;

pub(crate) fn trials() -> Trials {
    let redis = || {
        let setup = Setup::compiled(|test: &Test, program| {
            let server = RedisServer::builder(program).start()?;
            (test.run)(&format!("redis://{}", server.addr()))
        });
        setup.at(RedisServer::find(Server::Redis))
    };
    let postgres = Setup::compiled(|test: &Test, program| {
        let server = PostgresServer::start(program, &["fsync=off"], "host all all 127.0.0.1/32 trust")?;
        (test.run)(&format!("postgres://{}", server.addr()))
    });

    // Only Redis claims the records of a former owner page by page.
    let takeovers = tests![|test, url| block_on(test(&Link::to(url)?))?;
        a_takeover_during_a_backlog_repeats_no_job_in_time,
    ]
    .on(Server::Redis, redis())
    .extended();

    let trials = tests![|test, url| block_on(test(&Link::to(url)?))?;
        a_group_handles_each_job_once_in_time,
        a_handoff_replays_each_hint_once_in_time,
        processes_share_a_busy_limiter_key_in_time,
        abandoned_sagas_are_recovered_once_in_time,
        reactors_handle_each_event_once_in_time,
    ]
    .on(Server::Redis, redis())
    .on(Server::Postgres, postgres.at(PostgresServer::find()))
    .extended()
    .and(takeovers);

    #[cfg(feature = "kafka")]
    let trials = trials.and(kafka::suite());
    trials.into()
}

async fn a_group_handles_each_job_once_in_time(link: &Link) -> Outcome {
    const JOBS: u64 = 2_000;

    let jobs = streams::open(&link.near().await?, NAME).await?;
    for appended in jobs.append((0..JOBS).map(record).collect()).await {
        appended?;
    }

    let join = async |_| {
        let jobs = streams::open(&link.far().await?, NAME).await?;
        Consumer::join(&jobs, "workers", Options::new()).await
    };
    let consumers = try_join_all((0..8).map(join)).await?;
    let seen = Seen::default();
    let handle = async |job: Delivery| {
        seen.add(number(job.payload()));
        sleep(Duration::from_millis(100)).await;
        Ok(())
    };

    let health = async || check_health(&consumers).await;
    let is_done = async {
        seen.wait_for(JOBS, health).await?;
        while jobs.waiting("workers").await? > 0 {}
        Ok::<_, Failed>(())
    };
    tokio::select! {
        ended = try_join_all(consumers.iter().map(|consumer| consumer.process(&handle))) => panic!("{ended:?}"),
        result = is_done => result?,
    }
    seen.assert_once_and_in_order(JOBS);
    Ok(())
}

async fn a_takeover_during_a_backlog_repeats_no_job_in_time(link: &Link) -> Outcome {
    const JOBS: u64 = 80_000;

    let join = async |_| {
        let jobs = streams::open(&link.far().await?, NAME).await?;
        Consumer::join(&jobs, "workers", Options::new()).await
    };
    let consumers = try_join_all((0..8).map(join)).await?;
    let jobs = streams::open(&link.near().await?, NAME).await?;
    let append = async |numbers: Range<u64>| {
        let job = |number: u64| Record::new(number.to_string()).with_key(number.to_string());
        let appended = jobs.append(numbers.map(job).collect()).await;
        appended.into_iter().try_for_each(|id| id.map(drop))
    };

    // Slow handlers keep the buffers full, so that the consumers fetch only a few records at a time.
    let (seen, is_slow) = (Seen::default(), AtomicBool::new(true));
    let handle = async |job: Delivery| {
        seen.add(number(job.payload()));
        if is_slow.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(4)).await;
        }
        Ok(())
    };

    let health = async || check_health(&consumers[1..]).await;
    let scale_in = async {
        // The backlog begins once each consumer has partitions.
        let mut count = 0;
        while consumers.iter().any(|consumer| consumer.stats().delivered == 0) {
            append(count..count + 100).await?;
            count += 100;
            seen.wait_for(count, &health).await?;
        }
        for first in (count..JOBS).step_by(1_000) {
            append(first..JOBS.min(first + 1_000)).await?;
        }

        seen.wait_for(seen.count() + 2_000, &health).await?;
        consumers[0].close().await?;
        seen.wait_for(seen.count() + 15_000, &health).await?;
        is_slow.store(false, Ordering::Relaxed);
        seen.wait_for(JOBS, &health).await
    };
    tokio::select! {
        ended = try_join_all(consumers.iter().map(|consumer| consumer.process(&handle))) => panic!("{ended:?}"),
        result = scale_in => result?,
    }

    let distinct: HashSet<u64> = seen.numbers.lock().unwrap().iter().copied().collect();
    assert_eq!((distinct.len() as u64, seen.count()), (JOBS, JOBS));
    Ok(())
}

async fn a_handoff_replays_each_hint_once_in_time(link: &Link) -> Outcome {
    const HINTS: u64 = 10 * KEYS;

    let seen = Seen::down();
    let hints = streams::open(&link.far().await?, NAME).await?;
    let handoff = Handoff::builder().build(seen.clone(), hints).await?;
    for first in (0..HINTS).step_by(KEYS as usize) {
        try_join_all((first..first + KEYS).map(|number| handoff.send(record(number)))).await?;
    }

    seen.is_down.store(false, Ordering::Relaxed);
    seen.wait_for(HINTS, async || handoff.health().await).await?;
    timeout(DEADLINE, handoff.drained()).await?;
    seen.assert_once_and_in_order(HINTS);
    Ok(())
}

async fn processes_share_a_busy_limiter_key_in_time(link: &Link) -> Outcome {
    const QUOTA: usize = 2_000;

    let open = async || RateLimiter::open(&link.far().await?, NAME, &format!("1/day burst {QUOTA}")).await;
    let limiters = [open().await?, open().await?];

    // Both keep calling until each has had some turns.
    let allowed = Mutex::new([0; 2]);
    let keep_busy = async |process: usize| {
        while allowed.lock().unwrap().iter().any(|count| *count < 20) {
            assert!(
                limiters[process].allow("tenant").await?,
                "one process got the whole quota"
            );
            allowed.lock().unwrap()[process] += 1;
        }
        Ok::<_, Error>(())
    };
    try_join_all([0, 1].repeat(4).into_iter().map(&keep_busy)).await?;

    let mut total: usize = allowed.lock().unwrap().iter().sum();
    let rest = try_join_all((0..QUOTA).map(|call| limiters[call % 2].allow::<bool>("tenant"))).await?;
    total += rest.into_iter().filter(|is_allowed| *is_allowed).count();
    assert_eq!(total, QUOTA);
    Ok(())
}

async fn abandoned_sagas_are_recovered_once_in_time(link: &Link) -> Outcome {
    async fn ship(number: &mut u64, seen: &Call<Seen>) -> HandlerResult {
        if seen.is_down.load(Ordering::Relaxed) {
            pending::<()>().await;
        }
        seen.add(*number);
        Ok(())
    }
    async fn open(backend: Backend, seen: Seen) -> Result<Engine<u64, Seen, Arc<dyn DynSagaLog>>> {
        let log = saga::open(&backend, NAME).await?;
        let builder = Engine::builder(Saga::new([Step::new("ship", ship)]), seen, log);
        builder.retention(Duration::MAX).build()
    }

    // The end of this runtime stands for a crash.
    let start = async || {
        let engine = open(link.near().await?, Seen::down()).await?;
        try_join_all((0..KEYS).map(|number| engine.start(number.to_string(), number))).await
    };
    thread::scope(|scope| scope.spawn(|| block_on(start())).join().unwrap())?;

    let seen = Seen::default();
    let engines = try_join_all((0..2).map(async |_| open(link.far().await?, seen.clone()).await)).await?;
    for engine in engines.clone() {
        tokio::spawn(async move { engine.watch(Duration::from_secs(5)).await });
    }
    seen.wait_for(KEYS, async || engines[0].health().await).await?;

    let outcomes = (0..KEYS).map(|number| engines[0].execute_or_join(number.to_string(), number));
    assert!(
        try_join_all(outcomes)
            .await?
            .iter()
            .all(saga::SagaOutcome::is_completed)
    );
    seen.assert_once_and_in_order(KEYS);
    Ok(())
}

async fn reactors_handle_each_event_once_in_time(link: &Link) -> Outcome {
    const EVENTS: u64 = 10 * KEYS;

    let seen = Seen::default();
    let start = async |_| {
        let store = cqrs::open(&link.far().await?, NAME).await?;
        Reactor::builder("mails")
            .start(&store, &store, seen.clone())
            .await
    };
    let reactors = try_join_all((0..2).map(start)).await?;

    let accounts = Aggregates::<Account, _>::new(&cqrs::open(&link.far().await?, NAME).await?);
    let deposit = async |number: u64| accounts.execute(&(number % KEYS).to_string(), number).await;
    for first in (0..EVENTS).step_by(KEYS as usize) {
        try_join_all((first..first + KEYS).map(&deposit)).await?;
    }

    let health = async || reactors[0].health().await.and(reactors[1].health().await);
    seen.wait_for(EVENTS, health).await?;
    seen.assert_once_and_in_order(EVENTS);
    Ok(())
}

/// Two ways to one server.
struct Link {
    near_url: String,
    far_url: String,
    #[cfg_attr(
        not(feature = "kafka"),
        expect(dead_code, reason = "it only has to stay alive")
    )]
    proxy: FaultProxy,
}

impl Link {
    fn to(url: &str) -> Result<Self, Failed> {
        let (scheme, address) = url.split_once("://").unwrap();
        let proxy = FaultProxy::start(address.parse()?)?;
        for direction in [Direction::ToServer, Direction::ToClient] {
            proxy.delay(direction, ROUND_TRIP / 2);
        }

        Ok(Self {
            near_url: url.to_owned(),
            far_url: format!("{scheme}://{}", proxy.addr()),
            proxy,
        })
    }

    async fn near(&self) -> Result<Backend> {
        Backend::open(&self.near_url).await
    }

    async fn far(&self) -> Result<Backend> {
        Backend::open(&self.far_url).await
    }
}

/// A service that notes the numbers of the items that it receives.
#[derive(Clone, Debug, Default)]
struct Seen {
    numbers: Arc<Mutex<Vec<u64>>>,
    is_down: Arc<AtomicBool>,
}

impl Seen {
    fn down() -> Self {
        Self {
            is_down: Arc::new(true.into()),
            ..Self::default()
        }
    }

    fn add(&self, number: u64) {
        self.numbers.lock().unwrap().push(number);
    }

    fn count(&self) -> u64 {
        self.numbers.lock().unwrap().len() as u64
    }

    /// Waits for `count` items. `health` has to pass all the while.
    async fn wait_for(&self, count: u64, health: impl AsyncFn() -> Result<()>) -> Result<()> {
        let deadline = Instant::now() + DEADLINE;
        let mut checks = interval(ROUND_TRIP);
        while self.count() < count {
            checks.tick().await;
            assert!(Instant::now() < deadline, "only {} of {count}", self.count());
            health().await?;
        }
        Ok(())
    }

    fn assert_once_and_in_order(&self, count: u64) {
        let numbers = self.numbers.lock().unwrap();
        for key in 0..KEYS {
            let of_key: Vec<_> = numbers
                .iter()
                .copied()
                .filter(|number| number % KEYS == key)
                .collect();
            assert_eq!(of_key, Vec::from_iter((key..count).step_by(KEYS as usize)));
        }
    }
}

impl Target for Seen {
    async fn deliver(&self, record: &Record) -> Result<()> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err(Error::transient("the service is down"));
        }
        self.add(number(record.payload()));
        Ok(())
    }
}

impl EventHandler for Seen {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        let AccountEvent::Deposited { cents } = event.decode()?;
        self.add(cents);
        Ok(())
    }
}

fn record(number: u64) -> Record {
    Record::new(number.to_string()).with_key((number % KEYS).to_string())
}

fn number(payload: &[u8]) -> u64 {
    str::from_utf8(payload).unwrap().parse().unwrap()
}

async fn check_health(consumers: &[Consumer]) -> Result<()> {
    for consumer in consumers {
        consumer.health().await?;
    }
    Ok(())
}
