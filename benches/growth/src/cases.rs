//! What is measured: each case creates a number of items, and uses each of them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use cache::{Version, backend::Fill};
use filters::{Answer, Bloom, Keyed, Local, Membership as _, Plan, Xxh3};
use pubsub::{Bus as _, Event, Message, Topic};
use rate_limiter::Limit;
use saga::{Call, Engine, HandlerResult, Saga, SagaOutcome, Step};
use streams::{Consumer, Record};
use tokio::runtime::{Builder, Runtime};
use url_shortener::{CreateRequest, Key, Numbering, Shortener};

use crate::{
    Error,
    cost::{Cost, Meter},
    waiting::{blocked_tasks, permits, waiters},
};

/// A row of the table.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    /// The smaller size.
    pub(crate) items: u64,
    pub(crate) measure: fn(u64) -> Result<Cost, Error>,
}

const fn case(name: &'static str, items: u64, measure: fn(u64) -> Result<Cost, Error>) -> Case {
    Case { name, items, measure }
}

pub(crate) const CASES: [Case; 12] = [
    case(
        "keys of a rate limiter, two decisions each",
        100_000,
        limited_keys,
    ),
    case(
        "entries of a cache, each written and read",
        100_000,
        cached_entries,
    ),
    case(
        "keys of a Bloom filter, each inserted and looked up",
        1_000_000,
        filtered_keys,
    ),
    case("rows behind a filter that is built from them", 1_000_000, rows),
    case("subscribers to one pattern, 20 messages each", 3_000, subscribers),
    case("patterns, a message to each", 10_000, patterns),
    case(
        "tasks in each of three blocked groups, 100 messages each",
        30,
        blocked_tasks,
    ),
    case(
        "permits of one key, each with a waiter, 100 turns each",
        300,
        permits,
    ),
    case("waiters for one permit, 5 turns each", 10_000, waiters),
    case("sagas of three steps", 10_000, sagas),
    case("short links, each made and followed", 100_000, links),
    case("consumers of a stream, 100 records each", 100, consumers),
];

/// Numbers in no order.
fn scattered(items: u64) -> impl Iterator<Item = u64> {
    (0..items).map(|n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

pub(crate) fn runtime() -> Result<Runtime, Error> {
    Ok(Builder::new_current_thread().enable_time().build()?)
}

pub(crate) fn expect(holds: bool, what: &str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(what.into()) }
}

fn limited_keys(items: u64) -> Result<Cost, Error> {
    let limit = Limit::token_bucket("2/day".parse()?)?;
    let meter = Meter::start()?;
    let room = usize::try_from(items + items / 5)?;
    let store = rate_limiter::Memory::builder()
        .max_keys(room)
        .build::<u64, Limit>()?;
    for key in scattered(items).chain(scattered(items)) {
        expect(
            store.try_acquire(&key, &limit, 1)?.is_allowed(),
            "a key was denied its quota",
        )?;
    }
    meter.cost(items)
}

fn cached_entries(items: u64) -> Result<Cost, Error> {
    let hour = Duration::from_hours(1);
    let version = Version::new(1).ok_or("no version")?;
    let meter = Meter::start()?;
    // The shards are not equally full.
    let store = cache::Memory::builder()
        .max_capacity(usize::try_from(items + items / 5)?)
        .build()?;
    for key in scattered(items) {
        store.put_now(
            &key,
            Fill {
                value: Some(key),
                version,
                fresh: hour,
                keep: hour,
                load_time: Duration::ZERO,
            },
        );
    }
    for key in scattered(items) {
        expect(store.get_now(&key).is_some(), "an entry is missing")?;
    }
    meter.cost(items)
}

fn filtered_keys(items: u64) -> Result<Cost, Error> {
    let meter = Meter::start()?;
    let filter = Keyed::new(Bloom::new(Plan::for_rate(items, 0.01)?)?, Xxh3::seeded(7));
    for key in scattered(items) {
        filter.insert(key.to_le_bytes());
    }
    for key in scattered(items) {
        expect(filter.contains(key.to_le_bytes()), "a key was denied")?;
    }
    meter.cost(items)
}

fn rows(items: u64) -> Result<Cost, Error> {
    let runtime = runtime()?;
    let hashes: Vec<u64> = scattered(items).collect();
    // The scan gets a copy, because freeing the list would hide the memory that the filter takes.
    let mut keys = filters::scan(async || Ok(hashes.clone()));
    let meter = Meter::start()?;
    let filter = Local::builder().build()?;
    runtime.block_on(filter.rebuild(Plan::for_rate(items, 0.01)?, &mut keys))?;
    for hash in scattered(items) {
        expect(filter.answer(hash) == Answer::Maybe, "a row was denied")?;
    }
    meter.cost(items)
}

fn subscribers(items: u64) -> Result<Cost, Error> {
    const MESSAGES: usize = 20;
    let runtime = runtime()?;
    let meter = Meter::start()?;
    let bus = pubsub::Memory::new();
    let mut subscriptions = Vec::new();
    for _ in 0..items {
        subscriptions.push(runtime.block_on(bus.subscribe(&"orders.*".parse()?, pubsub::Options::new()))?);
    }
    for _ in 0..MESSAGES {
        bus.try_publish(Message::new(&"orders.created".parse()?, "payload"))?;
    }
    for subscription in &mut subscriptions {
        for _ in 0..MESSAGES {
            expect(
                matches!(subscription.try_next(), Some(Event::Message(_))),
                "a message is missing",
            )?;
        }
    }
    meter.cost(items)
}

fn patterns(items: u64) -> Result<Cost, Error> {
    let runtime = runtime()?;
    let meter = Meter::start()?;
    let bus = pubsub::Memory::new();
    let mut subscriptions = Vec::new();
    for n in 0..items {
        let pattern = format!("orders.{n}.*").parse()?;
        subscriptions.push(runtime.block_on(bus.subscribe(&pattern, pubsub::Options::new()))?);
    }
    for (n, subscription) in subscriptions.iter_mut().enumerate() {
        let topic: Topic = format!("orders.{n}.created").parse()?;
        bus.try_publish(Message::new(&topic, "payload"))?;
        expect(
            matches!(subscription.try_next(), Some(Event::Message(_))),
            "a message is missing",
        )?;
    }
    meter.cost(items)
}

async fn act(_: &mut u64, _: &Call<()>) -> HandlerResult {
    Ok(())
}

fn sagas(items: u64) -> Result<Cost, Error> {
    let runtime = runtime()?;
    let meter = Meter::start()?;
    let saga = Saga::new([Step::new("a", act), Step::new("b", act), Step::new("c", act)]);
    let engine = Engine::new(saga, (), saga::Memory::with_capacity(usize::MAX))?;
    runtime.block_on(async {
        for n in 0..items {
            let ended = engine.execute(n, n).await?;
            expect(
                matches!(ended, SagaOutcome::Completed(_)),
                "a saga did not complete",
            )?;
        }
        meter.cost(items)
    })
}

fn links(items: u64) -> Result<Cost, Error> {
    let runtime = runtime()?;
    let meter = Meter::start()?;
    let store = url_shortener::Memory::new(Numbering::Scattered(Key::random()));
    let shortener = Shortener::builder(store).build();
    runtime.block_on(async {
        for n in 0..items {
            let url = format!("https://example.com/articles/{n}");
            let created = shortener
                .create(CreateRequest {
                    owner: "ann",
                    url: &url,
                    ..CreateRequest::default()
                })
                .await?;
            let code = created.code().ok_or("no code")?;
            expect(shortener.find(&code).await?.is_some(), "a link is missing")?;
        }
        meter.cost(items)
    })
}

fn consumers(items: u64) -> Result<Cost, Error> {
    const RECORDS: u64 = 100;
    let runtime = runtime()?;
    let meter = Meter::start()?;
    runtime.block_on(async {
        let records = items * RECORDS;
        let stream = streams::Memory::with_capacity("jobs", u32::try_from(items)?, usize::try_from(records)?);
        let handled = Arc::new(AtomicU64::new(0));
        let mut consumers = Vec::new();
        for _ in 0..items {
            consumers.push(Arc::new(
                Consumer::join(&stream, "workers", streams::Options::new()).await?,
            ));
        }
        for n in 0..records {
            stream.try_append(Record::new("payload").with_key(n.to_string()))?;
        }
        let (done, mut all_done) = tokio::sync::watch::channel(false);
        for consumer in &consumers {
            let (consumer, handled, done) = (Arc::clone(consumer), Arc::clone(&handled), done.clone());
            tokio::spawn(async move {
                while let Ok(taken) = consumer.take(100).await {
                    let count = consumer.ack_all(&taken) as u64;
                    if handled.fetch_add(count, Ordering::Relaxed) + count >= records {
                        done.send_replace(true);
                    }
                }
            });
        }
        all_done.wait_for(|all| *all).await?;
        meter.cost(items)
    })
}
