//! Seeded days in a shop whose handlers are written without any care, on a paused clock.
//!
//! A saga charges each order and stores an event. A reactor mails a receipt and queues a job, and a consumer prints the
//! ticket. The test asserts only what the owner would see. `HISTORIES=1000` runs more days.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod remote;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cqrs::{CommandIds, EventHandler, EventStore, NewEvents, Reactor, Recorded, StreamId};
use parking_lot::Mutex;
use remote::{Remote, Request, Shape};
use saga::{Backoff, Call, Cause, Engine, Forward, HandlerResult, Saga, SagaOutcome, Step, TokioClock};
use serde::{Deserialize, Serialize};
use streams::{Consumer, Delivery, Options, Record, Stream};
use testkit::{SplitMix64, operations::Histories};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const ORDERS: u64 = 24;
const PRINTERS: usize = 8;

/// What a seed decides.
#[derive(Clone, Copy, Debug)]
struct Day {
    outage: Duration,
    deadline: Option<Duration>,
    attempts: u32,
    bank_latency: Duration,
    mail_latency: Duration,
    print_time: Duration,
    /// Whether a job calls `extend`, instead of relying on a long `ack_timeout`.
    extends: bool,
    mailers: usize,
    /// How many resellers import their orders just before the shop opens.
    resellers: u64,
}

struct Shop {
    day: Day,
    /// The shape of the handlers for each order.
    shapes: Vec<Shape>,
    opened_at: Instant,
    bank: Remote,
    mail: Remote,
    printer: Remote,
    events: cqrs::Memory,
    jobs: streams::Memory,
    complaints: Mutex<BTreeSet<&'static str>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Event {
    Paid { order: u64, at: Duration },
    Imported { row: u64 },
}
cqrs::json_event!(Event { Paid = "paid" 1, Imported = "imported" 1 });

struct Receipts(Arc<Shop>);

#[tokio::test(start_paused = true)]
async fn money_is_conserved_nobody_starves_and_a_healthy_shop_raises_no_alarm() {
    let mut bad_days = Vec::new();
    for seed in 0..Histories::requested().unwrap_or(24) {
        let mut random = SplitMix64(seed);
        let shop = Arc::new(Shop::draw(&mut random));
        if timeout(120 * MINUTE, run(&shop, random)).await.is_err() {
            shop.check(false, "work is never finished");
        }

        let complaints = shop.complaints.lock();
        if !complaints.is_empty() {
            bad_days.push(format!("seed {seed}: {:?} on {:?}", *complaints, shop.day));
        }
    }
    assert!(bad_days.is_empty(), "{}", bad_days.join("\n"));
}

async fn run(shop: &Arc<Shop>, random: SplitMix64) {
    let day = shop.day;
    for reseller in 0..day.resellers {
        let rows: Vec<_> = (0..150).map(|row| Event::Imported { row }).collect();
        shop.store("reseller", reseller, &rows).await;
    }

    let engine = Engine::builder(steps(day), Arc::clone(shop), saga::Memory::new());
    let engine = engine.clock(TokioClock::new()).build().unwrap();
    let reactor = Reactor::builder("receipts")
        .start_at_beginning()
        .concurrency(day.mailers);
    let reactor = reactor
        .start(&shop.events, &shop.events, Receipts(Arc::clone(shop)))
        .await
        .unwrap();
    let ack_timeout = if day.extends { 30 * SECOND } else { 10 * MINUTE };
    let options = Options::new().parallel(PRINTERS).ack_timeout(ack_timeout);
    let consumer = Consumer::join(&shop.jobs, "printers", options).await.unwrap();

    let monitor = async {
        loop {
            sleep(7 * SECOND).await;
            let health = consumer
                .health()
                .await
                .and(reactor.health().await)
                .and(engine.health().await);
            shop.check(health.is_ok() || !day.outage.is_zero(), "false alarm");
        }
    };
    let business = async {
        let sold = sell(shop, &engine, random).await;
        shop.check(*shop.bank.orders.lock() == sold, "money is not conserved");
        while *shop.mail.orders.lock() != sold || *shop.printer.orders.lock() != sold {
            sleep(SECOND).await;
        }
    };
    tokio::select! {
        biased;
        () = business => {}
        () = monitor => {}
        result = consumer.process(|job| print(shop, &consumer, job)) => panic!("the consumer has stopped: {result:?}"),
    }
}

/// Places all orders, cancels some, and returns those that were completed.
async fn sell(shop: &Shop, engine: &Engine<u64, Arc<Shop>>, mut random: SplitMix64) -> BTreeSet<u64> {
    let mut sales = JoinSet::new();
    for order in 0..ORDERS {
        let seller = engine.clone();
        sales.spawn(async move { seller.execute(order.to_string(), order).await.unwrap() });
        sleep(Duration::from_millis(random.of(&[1, 1, 50, 1_000]))).await;
        if random.below(8) == 0 {
            engine.cancel(random.below(order + 1).to_string()).await.unwrap();
        }
    }

    let mut sold = BTreeSet::new();
    for outcome in sales.join_all().await {
        match outcome {
            SagaOutcome::Completed(order) => _ = sold.insert(order),
            SagaOutcome::Undone { cause, .. } => {
                shop.check(
                    !matches!(cause, Cause::Refused { .. }),
                    "a good card counts as declined",
                );
            }
            SagaOutcome::Parked { .. } => shop.check(false, "an order is parked"),
        }
    }
    sold
}

fn steps(day: Day) -> Saga<u64, Arc<Shop>> {
    let charge = Step::new("charge", charge).retry(Backoff::times(day.attempts));
    let saga = Saga::new([charge.undo(refund).retry_undo(Backoff::forever())]);
    let saga = saga.pivot([Forward::new("confirm", confirm)]);
    match day.deadline {
        Some(deadline) => saga.deadline(deadline),
        None => saga,
    }
}

async fn charge(order: &mut u64, shop: &Call<Arc<Shop>>) -> HandlerResult {
    shop.check(
        shop.opened_at.elapsed() < 8 * MINUTE,
        "an order waits without a bound",
    );
    shop.bank.handle(shop.shape(*order), Request::Add(*order)).await
}

async fn refund(order: &mut u64, shop: &Call<Arc<Shop>>) -> HandlerResult {
    shop.bank
        .handle(shop.shape(*order), Request::Remove(*order))
        .await
}

async fn confirm(&mut order: &mut u64, shop: &Call<Arc<Shop>>) -> HandlerResult {
    let at = shop.opened_at.elapsed();
    shop.store("order", order, &[Event::Paid { order, at }]).await;
    Ok(())
}

impl EventHandler for Receipts {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        let shop = &self.0;
        let (order, at) = match event.decode()? {
            Event::Paid { order, at } => (order, at),
            Event::Imported { row } => return shop.mail.handle(shop.shape(row), Request::Read).await,
        };

        // An order may wait for all other orders and a few turns of each reseller, but not for a whole import.
        let fair_wait = 2 * SECOND + shop.day.mail_latency * 100 / shop.day.mailers as u32;
        let is_in_time = shop.opened_at.elapsed() - at < fair_wait;
        shop.check(is_in_time || !shop.day.outage.is_zero(), "a customer starves");

        shop.mail.handle(shop.shape(order), Request::Add(order)).await?;
        shop.jobs.append_one(Record::new(order.to_string())).await?;
        Ok(())
    }
}

async fn print(shop: &Shop, consumer: &Consumer, job: Delivery) -> HandlerResult {
    let order = str::from_utf8(job.payload())?.parse()?;
    for _ in 0..15 {
        sleep(shop.day.print_time / 15).await;
        if shop.day.extends {
            consumer.extend(&job);
        }
    }
    shop.printer.handle(shop.shape(order), Request::Add(order)).await
}

impl Shop {
    fn draw(random: &mut SplitMix64) -> Self {
        let day = Day {
            outage: random.of(&[0, 0, 5, 600]) * SECOND,
            deadline: random.of(&[None, Some(20 * SECOND)]),
            attempts: random.of(&[1, 4]),
            bank_latency: Duration::from_millis(random.of(&[1, 50, 3_000])),
            mail_latency: Duration::from_millis(random.of(&[1, 500, 2_000])),
            print_time: random.of(&[0, 20, 120, 300]) * SECOND,
            extends: random.of(&[false, true]),
            mailers: random.of(&[1, 4]),
            resellers: random.of(&[0, 1, 5]),
        };

        let opened_at = Instant::now();
        let down_at = opened_at + Duration::from_millis(random.below(3_000));
        let remote = |latency| Remote::new(latency, down_at..down_at + day.outage);
        Self {
            day,
            shapes: (0..ORDERS).map(|_| random.of(&Shape::ALL)).collect(),
            opened_at,
            bank: remote(day.bank_latency),
            mail: remote(day.mail_latency),
            printer: remote(SECOND / 100),
            events: cqrs::Memory::new(),
            jobs: streams::Memory::new("jobs"),
            complaints: Mutex::default(),
        }
    }

    fn shape(&self, order: u64) -> Shape {
        self.shapes[(order % ORDERS) as usize]
    }

    /// Records a complaint instead of panicking, because the patterns catch the panics of handlers.
    fn check(&self, is_fine: bool, complaint: &'static str) {
        if !is_fine {
            self.complaints.lock().insert(complaint);
        }
    }

    async fn store(&self, category: &str, id: u64, events: &[Event]) {
        let mut new = NewEvents::new();
        new.add(events, None).unwrap();
        let stream = StreamId::new(category, &id.to_string()).unwrap();
        self.events.append(&stream, 0, &new).await.unwrap();
    }
}
