//! Shapers that share a rate, while they start, stop and crash.

use std::{
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use streams::{
    Backoff, Consumer, Delivery, Error, Memory, Options, Record, Shaper, Stream as _,
    shaper::{LocalPermits, Permits},
};
use testkit::{
    Failed,
    operations::{
        Disruption, Guarantees, HANDLER_FAILURE, Histories, History, Item, Limits, Observation, Outcome,
        Process, Profile, Receipt, Service, Steady, Time,
    },
};
use tokio::time::sleep;

use super::{id, record};

const PAUSE: Duration = Duration::from_millis(50);

#[test]
fn stops_and_kills_keep_order_and_rate() -> Result<(), Failed> {
    let profile = Profile {
        failures: false,
        max_latency: Duration::ZERO,
        ..Profile::new(Time::Real)
    };

    Histories::new(profile, 3)
        .concurrency(12)
        .run(async |history| Ok(Shapers::new(history)))
}

/// A shaper has a thread and a clock of its own, so its histories run in real time.
#[test]
fn a_failing_key_delays_no_other_and_keeps_no_departed_record() -> Result<(), Failed> {
    let profile = Profile {
        max_latency: Duration::ZERO,
        ..Profile::new(Time::Real)
    };
    let steady = Steady::new(Disruption::FailingKey, Duration::from_millis(5));

    Histories::steady(profile, steady)
        .concurrency(2)
        .run(async |history| {
            Ok(Shapers {
                stream: Memory::with_capacity("mails", 2, 1 << 20),
                options: Options::new()
                    .lease(Duration::from_secs(2))
                    .retry(Backoff::times(100).first(PAUSE).max_delay(PAUSE)),
                interval: Duration::from_millis(1),
                ..Shapers::new(history)
            })
        })
}

#[tokio::test(start_paused = true)]
async fn health_names_permits_that_cannot_be_leased() -> Result<(), Failed> {
    #[derive(Debug)]
    struct Unreachable;

    impl Permits for Unreachable {
        async fn lease(&self, _: Duration) -> streams::Result<(clock::Time, clock::Time)> {
            Err(Error::transient("no connection"))
        }
    }

    let stream = Memory::new("mails");
    stream.append_one(Record::new("hello")).await?;
    let consumer = Consumer::join(&stream, "sender", Options::new()).await?;
    let shaper = Shaper::start(consumer, Unreachable, PAUSE, |_, _| true)?;

    sleep(Duration::from_secs(2)).await;
    let error = shaper.consumer().health().await.unwrap_err();
    assert!(error.to_string().contains("no connection"), "{error}");
    Ok(())
}

struct Shapers {
    stream: Memory,
    options: Options,
    permits: LocalPermits,
    interval: Duration,
    departures: Arc<Mutex<Vec<clock::Time>>>,
}

impl Shapers {
    fn new(history: &History) -> Self {
        let mut random = history.random();
        Self {
            stream: Memory::new("mails"),
            options: Options::new()
                .max_in_flight_per_key(random.of(&[1, 8]))
                .drain(Duration::from_secs(30)),
            permits: LocalPermits::default(),
            interval: Duration::from_millis(random.of(&[2, 10, 25])),
            departures: Arc::default(),
        }
    }
}

impl Service for Shapers {
    type Instance = Arc<Shaper>;

    fn guarantees(&self) -> Guarantees {
        Guarantees {
            is_ordered: true,
            is_durable: true,
            ..Guarantees::default()
        }
    }

    async fn start(&mut self, process: Process) -> Result<Arc<Shaper>, Failed> {
        let departures = Arc::clone(&self.departures);
        let own_shaper = Arc::new(OnceLock::<Weak<Shaper>>::new());
        let sink_shaper = Arc::clone(&own_shaper);

        let sink = move |delivery: &Delivery, at| {
            departures.lock().unwrap().push(at);
            let outcome = process.handle_now(id(delivery.record()), Some(delivery.attempt()));
            if outcome == Some(Outcome::Failed)
                && let Some(shaper) = sink_shaper.wait().upgrade()
            {
                shaper.consumer().fail(delivery, HANDLER_FAILURE);
            }
            outcome == Some(Outcome::Done)
        };

        let consumer = Consumer::join(&self.stream, "sender", self.options.clone()).await?;
        let shaper = Arc::new(Shaper::start(
            consumer,
            self.permits.clone(),
            self.interval,
            sink,
        )?);
        own_shaper.get_or_init(|| Arc::downgrade(&shaper));
        Ok(shaper)
    }

    async fn stop(&mut self, shaper: Arc<Shaper>) -> Result<(), Failed> {
        Ok(take_back(shaper).await.stop().await?)
    }

    async fn kill(&mut self, shaper: Arc<Shaper>) {
        take_back(shaper).await.abandon();
    }

    async fn append(&mut self, _: Option<&Arc<Shaper>>, items: &[Item]) -> Vec<Receipt> {
        let results = self.stream.append(items.iter().map(record).collect()).await;
        results
            .into_iter()
            .map(|result| result.map(|_| Receipt::Accepted).unwrap())
            .collect()
    }

    fn limits(&self) -> Limits {
        Limits {
            progress: Duration::from_secs(30),
            clean_up: Duration::from_secs(10),
            ..Limits::default()
        }
    }

    async fn observe(&mut self, shaper: &Arc<Shaper>) -> Result<Observation, Failed> {
        let typical = record(&Item {
            id: 100,
            key: Some(10),
        });

        Ok(Observation {
            stored: self.stream.waiting("nobody").await?,
            in_memory: shaper.consumer().buffered_bytes().div_ceil(typical.size()) as u64,
            health: shaper
                .consumer()
                .health()
                .await
                .map_err(|error| error.to_string()),
        })
    }

    async fn check_idle(&mut self, _: &Arc<Shaper>) -> Result<(), Failed> {
        match self.stream.waiting("sender").await? {
            0 => Ok(()),
            waiting => Err(format!("{waiting} records are still waiting").into()),
        }
    }

    async fn finish(&mut self) -> Result<(), Failed> {
        let mut departures = self.departures.lock().unwrap();
        departures.sort_unstable();

        match departures
            .array_windows()
            .map(|&[time, next]| next.since(time))
            .min()
        {
            Some(gap) if gap < self.interval => Err(format!("two departures are only {gap:?} apart").into()),
            _ => Ok(()),
        }
    }
}

/// Waits until the sink has let go of its shaper.
async fn take_back(mut shared: Arc<Shaper>) -> Shaper {
    loop {
        match Arc::try_unwrap(shared) {
            Ok(shaper) => return shaper,
            Err(still_shared) => shared = still_shared,
        }
        tokio::task::yield_now().await;
    }
}
