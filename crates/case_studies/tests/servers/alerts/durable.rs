//! Incidents of sagas, streams and event stores.

use std::{
    future::pending,
    sync::{Arc, Mutex},
};

use backends::{Error, HandlerError, HandlerResult, Result};
use cqrs::{Aggregate, Aggregates, CommandIds, EventHandler, Reactor, Recorded};
use saga::{
    Backoff, Call, Engine, Head, ListFilter, Saga, SagaId, SagaLog, Step, TokioClock,
    backend::{Append, Capability, Lease, Stored},
};
use streams::{
    Consumer, Handoff, Options, Record, Stream as _,
    handoff::Target,
    jobs::{Job, Jobs},
};
use tokio::{spawn, time::timeout};

use super::scrapes::{MINUTE, Scrapes};

/// The value of the saga says whether it fails, and then cannot be undone.
pub(super) async fn saga_parked(scrapes: &mut Scrapes) {
    async fn succeed(_: &mut bool, _: &Call) -> HandlerResult {
        Ok(())
    }
    async fn fail_on_request(fails: &mut bool, _: &Call) -> HandlerResult {
        if *fails { Err("down".into()) } else { Ok(()) }
    }

    let saga = Saga::new([
        Step::new("reserve", succeed)
            .undo(fail_on_request)
            .retry_undo(Backoff::STANDARD),
        Step::new("charge", fail_on_request).retry(Backoff::times(2)),
    ]);
    let builder = Engine::builder(saga, (), saga::Memory::new()).name("orders");
    let engine = builder.clock(TokioClock::new()).build().unwrap();
    let watcher = engine.clone();
    spawn(async move { watcher.watch(MINUTE / 6).await });

    assert!(engine.execute("good", false).await.unwrap().is_completed());
    scrapes.phase().await;

    // The caller leaves long before the saga is parked.
    timeout(MINUTE / 60, engine.execute("bad", true))
        .await
        .unwrap_err();
    scrapes.phase().await;
}

/// A log that can be replaced by an empty one, as in a failover to a replica that lags.
#[derive(Clone, Debug, Default)]
struct Replaceable(Arc<Mutex<saga::Memory>>);

impl Replaceable {
    fn log(&self) -> saga::Memory {
        self.0.lock().unwrap().clone()
    }
}

impl SagaLog for Replaceable {
    fn capability(&self) -> Capability {
        self.log().capability().durable()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        self.log().begin(saga, lease, record, at).await
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        self.log().append(saga, append).await
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        self.log().claim(head, lease).await
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        self.log().load(saga).await
    }

    async fn list(&self, filter: ListFilter, after: Option<&SagaId>, limit: usize) -> Result<Vec<Head>> {
        self.log().list(filter, after, limit).await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.log().cancel(saga).await
    }

    async fn forget(&self, before: u64, limit: usize) -> Result<usize> {
        self.log().forget(before, limit).await
    }

    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

pub(super) async fn saga_records_lost(scrapes: &mut Scrapes) {
    async fn replace_on_request(replaces: &mut bool, log: &Call<Replaceable>) -> HandlerResult {
        if *replaces {
            *log.0.lock().unwrap() = saga::Memory::new();
        }
        Ok(())
    }

    let log = Replaceable::default();
    let saga = Saga::new([Step::new("charge", replace_on_request)]);
    let engine = Engine::new(saga, log.clone(), log).unwrap();

    for is_replaced in [false, true] {
        let outcome = engine.execute(is_replaced.to_string(), is_replaced).await;
        assert!(outcome.unwrap().is_completed());
        scrapes.phase().await;
    }
}

/// A stream whose gauges are reported, and whose consumer rejects the payload `bad`.
async fn orders() -> (streams::Memory, Arc<Consumer>) {
    let orders = streams::Memory::with_capacity("orders", 1, 10);
    let options = Options::new();
    let billing = Arc::new(Consumer::join(&orders, "billing", options.clone()).await.unwrap());
    spawn(streams::report_backlog(orders.clone(), "billing", options));

    let consumer = Arc::clone(&billing);
    spawn(async move {
        let bill = |delivery: streams::Delivery| async move {
            match &delivery.payload()[..] {
                b"bad" => Err(HandlerError::permanent("no such customer")),
                _ => Ok(()),
            }
        };
        consumer.process(bill).await
    });
    (orders, billing)
}

async fn steady_phase(scrapes: &mut Scrapes, orders: &streams::Memory) {
    let append = async || _ = orders.append_one(Record::new("good")).await.unwrap();
    scrapes.phase_with(append).await;
}

pub(super) async fn dead_letters(scrapes: &mut Scrapes) {
    let (orders, _billing) = orders().await;
    steady_phase(scrapes, &orders).await;

    orders.append_one(Record::new("bad")).await.unwrap();
    steady_phase(scrapes, &orders).await;
}

pub(super) async fn stream_backlog_is_old(scrapes: &mut Scrapes) {
    let (orders, billing) = orders().await;
    steady_phase(scrapes, &orders).await;

    billing.close().await.unwrap();
    orders.append_one(Record::new("good")).await.unwrap();
    scrapes.phase().await;
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Remind;

impl Job for Remind {
    const KIND: &str = "remind";
}

/// A producer goes on scheduling jobs after the only worker has gone.
pub(super) async fn scheduled_jobs_are_overdue(scrapes: &mut Scrapes) {
    let backend = streams::Backend::open("memory:").await.unwrap();
    let jobs = Jobs::open(&backend, "shop").await.unwrap();
    let traffic = async || {
        jobs.push(&Remind).after(5 * MINUTE).await.unwrap();
        _ = jobs.health().await;
    };

    let worker = jobs.worker().on(async |_: Remind, _| Ok(()));
    worker.run_until(scrapes.phase_with(traffic)).await.unwrap();
    scrapes.phase_with(traffic).await;
}

pub(super) async fn stream_appends_fail(scrapes: &mut Scrapes) {
    let (orders, _billing) = orders().await;
    steady_phase(scrapes, &orders).await;

    let results = orders.append(vec![Record::new("good"); 100]).await;
    assert!(results.iter().any(Result::is_err), "the stream is full");
    scrapes.phase().await;
}

/// Is down for the payload `late`.
#[derive(Debug)]
struct Warehouse;

impl Target for Warehouse {
    async fn deliver(&self, record: &Record) -> Result<()> {
        match &record.payload()[..] {
            b"late" => Err(Error::transient("down")),
            _ => Ok(()),
        }
    }
}

pub(super) async fn stream_records_lost(scrapes: &mut Scrapes) {
    let builder = Handoff::builder().clock(TokioClock::new()).expiry(MINUTE);
    let handoff = builder
        .build(Warehouse, streams::Memory::new("hints"))
        .await
        .unwrap();

    for payload in ["timely", "late"] {
        handoff.send(Record::new(payload)).await.unwrap();
        scrapes.phase().await;
    }
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
enum Event {
    Paid { cents: u64 },
}
cqrs::json_event!(Event { Paid = "paid" 1 });

#[derive(Clone, Default)]
struct Account;

impl Aggregate for Account {
    const CATEGORY: &'static str = "account";
    type Command = u64;
    type Event = Event;
    type Error = &'static str;

    fn handle(&self, &cents: &u64) -> std::result::Result<Vec<Event>, &'static str> {
        Ok(vec![Event::Paid { cents }])
    }

    fn apply(&mut self, _: &Event) {}
}

const REJECTED: u64 = 0;
const HANGS: u64 = 1;
const HANDLED: u64 = 2;
const SLOW: u64 = 3;

struct Receipts;

impl EventHandler for Receipts {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        match event.decode()? {
            Event::Paid { cents: REJECTED } => Err(HandlerError::permanent("nothing was paid")),
            Event::Paid { cents: HANGS } => pending().await,
            Event::Paid { cents: SLOW } => {
                let _ = timeout(MINUTE, pending::<()>()).await;
                Ok(())
            }
            Event::Paid { .. } => Ok(()),
        }
    }
}

async fn pay(store: &cqrs::Memory, cents: u64, times: usize) {
    let accounts = Aggregates::<Account, _>::new(store);
    for _ in 0..times {
        accounts.execute("ann", cents).await.unwrap();
    }
}

/// Starts a reactor, and lets it handle a burst of events in a healthy phase.
async fn receipts(scrapes: &mut Scrapes, store: &cqrs::Memory, progress: &cqrs::Memory) -> Reactor {
    let reactor = Reactor::builder("receipts")
        .start(store, progress, Receipts)
        .await
        .unwrap();
    pay(store, HANDLED, 1_100).await;
    scrapes.phase().await;
    reactor
}

pub(super) async fn event_stream_parked(scrapes: &mut Scrapes) {
    let store = cqrs::Memory::new();
    let _reactor = receipts(scrapes, &store, &store).await;

    pay(&store, REJECTED, 1).await;
    scrapes.phase().await;
}

pub(super) async fn event_stream_waits(scrapes: &mut Scrapes) {
    let store = cqrs::Memory::new();
    let _reactor = receipts(scrapes, &store, &store).await;

    pay(&store, HANGS, 1).await;
    scrapes.phase().await;
}

pub(super) async fn event_reader_lags(scrapes: &mut Scrapes) {
    let store = cqrs::Memory::new();
    let _reactor = receipts(scrapes, &store, &store).await;

    pay(&store, SLOW, 1_100).await;
    scrapes.phase().await;
}

pub(super) async fn events_lost(scrapes: &mut Scrapes) {
    let progress = cqrs::Memory::new();
    let reactor = receipts(scrapes, &cqrs::Memory::new(), &progress).await;
    reactor.close().await.unwrap();

    let restored = cqrs::Memory::new();
    pay(&restored, HANDLED, 1).await;
    let _reactor = Reactor::builder("receipts")
        .start(&restored, &progress, Receipts)
        .await
        .unwrap();
    scrapes.phase().await;
}
