//! Shapers that share a rate, while they start, stop and crash.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use streams::{Consumer, Delivery, Memory, Options, Shaper, Stream as _, shaper::LocalPermits};
use testkit::{
    Failed,
    operations::{Guarantees, Histories, History, Item, Process, Profile, Receipt, Service, Time},
};

use super::{id, record};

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
    type Instance = Shaper;

    fn guarantees(&self) -> Guarantees {
        Guarantees {
            is_ordered: true,
            is_durable: true,
            ..Guarantees::default()
        }
    }

    async fn start(&mut self, process: Process) -> Result<Shaper, Failed> {
        let departures = Arc::clone(&self.departures);
        let sink = move |delivery: &Delivery, at| {
            departures.lock().unwrap().push(at);
            process.handle_now(id(delivery.record()), Some(delivery.attempt()))
        };

        let consumer = Consumer::join(&self.stream, "sender", self.options.clone()).await?;
        Ok(Shaper::start(
            consumer,
            self.permits.clone(),
            self.interval,
            sink,
        )?)
    }

    async fn stop(&mut self, shaper: Shaper) -> Result<(), Failed> {
        Ok(shaper.stop().await?)
    }

    async fn kill(&mut self, shaper: Shaper) {
        shaper.abandon();
    }

    async fn append(&mut self, _: Option<&Shaper>, items: &[Item]) -> Vec<Receipt> {
        let results = self.stream.append(items.iter().map(record).collect()).await;
        results
            .into_iter()
            .map(|result| result.map(|_| Receipt::Accepted).unwrap())
            .collect()
    }

    async fn check_idle(&mut self, _: &Shaper) -> Result<(), Failed> {
        match self.stream.waiting("sender").await? {
            0 => Ok(()),
            waiting => Err(format!("{waiting} records are still waiting").into()),
        }
    }

    async fn finish(&mut self) -> Result<(), Failed> {
        let mut departures = self.departures.lock().unwrap();
        departures.sort_unstable();

        match departures.windows(2).map(|pair| pair[1].since(pair[0])).min() {
            Some(gap) if gap < self.interval => Err(format!("two departures are only {gap:?} apart").into()),
            _ => Ok(()),
        }
    }
}
