//! Clicks over Kafka are counted exactly, whatever fails on the way.

use std::{
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use backends::{Config, Error, ErrorKind, Kafka, Result};
use clock::ManualClock;
use pubsub::{Bus, KafkaBus, Message, Options, Outcomes, Pattern, Subscription, Topic, backend::Capability};
use testkit::{Backend, SplitMix64, Suite, Test, Trials, block_on, block_on_threads, tests, unique};
use tokio::{sync::Notify, time::timeout};
use url_shortener::{
    ClickTotals, ClickWorker, Clicks, Code, CreateRequest, Key, Memory, Numbering, Referrer, Relay,
    Shortener,
    backend::{Batch, Click, ClickCounts, ClickStore},
};

use super::stores::{at, with_stores};

/// Longer than any step takes on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn trials() -> Trials {
    let in_memory = tests![|test, _| block_on(test());
        a_message_that_is_refused_repeats_no_other,
        a_bus_that_forgets_is_refused,
    ];
    let on_kafka = tests![|test, url| block_on(test(url));
        what_is_no_batch_holds_up_no_other_and_one_of_a_newer_release_waits_for_that,
    ];

    let mut trials = Trials::from(
        in_memory
            .on(Backend::Memory, Test::setup())
            .and(on_kafka.on(Backend::Kafka, Test::setup())),
    );

    // The label of a trial is that of the heaviest server.
    for (store, is_compiled, label) in [
        (Backend::Disk, cfg!(feature = "disk"), Backend::Kafka),
        (Backend::Redis, cfg!(feature = "redis"), Backend::Kafka),
        (Backend::Postgres, cfg!(feature = "postgres"), Backend::Kafka),
        (Backend::Scylla, cfg!(feature = "scylla"), Backend::Scylla),
    ] {
        let test = Test {
            name: "each_click_counts_once_though_messages_answers_and_workers_are_lost",
            run: |urls| {
                block_on_threads(2, with_one_store(urls));
                Ok(())
            },
        };
        let urls = Backend::Kafka
            .locate()
            .and_then(|kafka| Ok(format!("{kafka} {}", store.locate()?)));
        let setup = Test::setup_if(is_compiled, store.name()).at(urls);
        let setup = match store {
            Backend::Disk => setup,
            Backend::Scylla => setup.also_needs(Backend::Kafka),
            _ => setup.also_needs(store),
        };

        trials.add(
            store.name(),
            Suite::new(vec![test], |test| test.name).on(label, setup).into(),
        );
    }

    trials
}

/// A store that adds a batch, and may then fail to confirm it, or have its caller killed meanwhile.
#[derive(Clone, Debug)]
struct Shaky(Arc<State>);

#[derive(Debug)]
struct State {
    store: Arc<dyn url_shortener::DynStore>,
    random: Mutex<SplitMix64>,
    /// How many more times it may kill the caller.
    kills: AtomicU64,
    killed: Notify,
    added: Notify,
}

impl Shaky {
    fn new(store: Arc<dyn url_shortener::DynStore>, kills: u64) -> Self {
        let random = Mutex::new(SplitMix64(11));
        Self(Arc::new(State {
            store,
            random,
            kills: kills.into(),
            killed: Notify::new(),
            added: Notify::new(),
        }))
    }

    /// Waits until the store has this many clicks, and all writers have ended.
    async fn has_counted(&self, clicks: u64) {
        loop {
            let totals = self.totals().await.unwrap();
            assert!(totals.counted <= clicks, "{totals:?}");
            assert_eq!(totals.offered, totals.counted + totals.dropped);

            if (totals.counted, totals.open_writers) == (clicks, 0) {
                return;
            }

            assert!(
                timeout(TIMEOUT, self.0.added.notified()).await.is_ok(),
                "{totals:?} of {clicks}"
            );
        }
    }
}

impl ClickStore for Shaky {
    async fn add(&self, batch: &Batch) -> Result<()> {
        self.0.store.add(batch).await?;
        self.0.added.notify_one();
        let chance = self.0.random.lock().unwrap().below(6);

        let kills = self.0.kills.load(SeqCst);
        if chance == 0 && kills > 0 {
            self.0.kills.store(kills - 1, SeqCst);
            self.0.killed.notify_one();
            pending::<()>().await;
        }

        if chance == 1 {
            Err(lost("add clicks"))
        } else {
            Ok(())
        }
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        self.0.store.clicks(code, hour).await
    }

    async fn click_counts(&self, codes: &[Code]) -> Result<Vec<ClickCounts>> {
        self.0.store.click_counts(codes).await
    }

    async fn totals(&self) -> Result<ClickTotals> {
        self.0.store.totals().await
    }
}

fn lost(op: &'static str) -> Error {
    Error::new(ErrorKind::Timeout, "test", op, "the answer was lost")
}

/// A bus that loses every fifth message, and the acknowledgement of another fifth.
#[derive(Debug)]
struct Lossy(KafkaBus, Mutex<SplitMix64>);

impl Bus for Lossy {
    fn capability(&self) -> Capability {
        self.0.capability()
    }

    async fn publish(&self, message: Message) -> Result<()> {
        let chance = self.1.lock().unwrap().below(5);
        if chance > 0 {
            self.0.publish(message).await?;
        }
        if chance > 1 { Ok(()) } else { Err(lost("publish")) }
    }

    async fn publish_batch(&self, messages: Vec<Message>) -> Outcomes<()> {
        self.0.publish_batch(messages).await
    }

    async fn subscribe(&self, pattern: &Pattern, options: Options) -> Result<Subscription> {
        self.0.subscribe(pattern, options).await
    }

    async fn health(&self) -> Result<()> {
        self.0.health().await
    }

    async fn close(&self) -> Result<()> {
        self.0.close().await
    }
}

async fn bus(url: &str, prefix: &str) -> KafkaBus {
    let kafka = Kafka::connect(&Config::parse(url).unwrap()).await.unwrap();
    KafkaBus::builder()
        .prefix(prefix)
        .partitions(2)
        .build(kafka)
        .unwrap()
}

fn topic() -> Topic {
    Topic::parse("clicks").unwrap()
}

fn memory() -> Memory {
    Memory::new(Numbering::Scattered(Key::random()))
}

/// Clicks on one link in one hour from this many pages.
fn batch(pages: u64) -> Batch {
    let click = |page| {
        let referrer = Referrer::from_header(&format!("https://h{page}.example/"));
        (
            Click {
                code: Code::new("an-alias").unwrap(),
                hour: 1,
                referrer,
            },
            1,
        )
    };

    let clicks = (0..pages).map(click).collect();
    Batch {
        writer: 7,
        number: 0,
        is_last: true,
        offered: pages,
        dropped: 0,
        clicks,
    }
}

/// Runs a service that counts clicks on one link in many batches; returns the code and the number of clicks.
async fn clicked(relay: Relay<Memory, Lossy>, random: &mut SplitMix64) -> (Code, u64) {
    let clock = ManualClock::at(at(3_600));
    let shortener = Shortener::builder(relay)
        .clock(clock)
        .max_pending_clicks(80)
        .build();
    let request = CreateRequest {
        url: "https://example.com/",
        ..CreateRequest::default()
    };
    let code = shortener.create(request).await.unwrap().code().unwrap();

    let mut clicks = 0;
    for _ in 0..15 {
        // The queue has room for ten clicks of one thread.
        let some = 1 + random.below(12);
        (0..some).for_each(|_| shortener.clicked(&code, None));
        clicks += some.min(10);
        while shortener.flush().await.is_err() {}
    }

    while shortener.close().await.is_err() {}
    (code, clicks)
}

/// `urls` are those of Kafka and of the backend of the store.
async fn with_one_store(urls: &str) {
    let (kafka, backend) = urls.split_once(' ').unwrap();
    let is_done = AtomicBool::new(false);
    with_stores(backend, &|store| match is_done.swap(true, SeqCst) {
        false => Box::pin(each_click_counts_once(kafka.to_owned(), store)),
        true => Box::pin(async {}),
    })
    .await;
}

async fn each_click_counts_once(url: String, store: Arc<dyn url_shortener::DynStore>) {
    let prefix = unique("short-");
    let mut random = SplitMix64(7);

    let mut expected = Vec::new();
    for seed in 0..2 {
        let lossy = Lossy(bus(&url, &prefix).await, Mutex::new(SplitMix64(seed)));
        expected.push(clicked(Relay::new(memory(), lossy, topic()).unwrap(), &mut random).await);
    }

    // A batch of several messages, some of which were accepted before it is repeated.
    let large = batch(10_001);
    let lossy = Lossy(bus(&url, &prefix).await, Mutex::new(SplitMix64(3)));
    let relay = Relay::new(memory(), lossy, topic()).unwrap();
    while relay.add(&large).await.is_err() {}
    expected.push((large.clicks[0].0.code, large.offered));

    let bus = bus(&url, &prefix).await;
    let store = Shaky::new(store, 3);
    let counting = store.clone();

    let working = tokio::spawn({
        let bus = bus.clone();
        async move {
            loop {
                let worker = ClickWorker::join(&bus, &topic(), counting.clone()).await?;
                tokio::select! {
                    ended = worker.run(drop) => return ended,
                    () = counting.0.killed.notified() => {}
                }
            }
        }
    });

    store
        .has_counted(expected.iter().map(|(_, clicks)| clicks).sum())
        .await;

    for (code, clicks) in &expected {
        let rows = store.clicks(code, 0).await.unwrap();
        assert_eq!(rows.iter().map(|row| row.clicks).sum::<u64>(), *clicks);
    }

    bus.remove_topics().await.unwrap();
    bus.close().await.unwrap();
    working.await.unwrap().unwrap();
}

async fn what_is_no_batch_holds_up_no_other_and_one_of_a_newer_release_waits_for_that(url: &str) {
    let bus = bus(url, &unique("short-")).await;
    let store = Shaky::new(Arc::new(memory()), 0);

    let say = async |text: &str| {
        bus.publish(Message::new(&topic(), text.to_owned()).with_key("7"))
            .await
            .unwrap();
    };

    let relay = Relay::new(memory(), bus.clone(), topic()).unwrap();
    say("hello").await;
    relay.add(&batch(5)).await.unwrap();
    say("clicks2 and something new").await;

    let mut told = Vec::new();
    for _ in 0..2 {
        let worker = ClickWorker::join(&bus, &topic(), store.clone()).await.unwrap();
        let newer = worker.run(|error| told.push(error.kind())).await.unwrap_err();
        assert_eq!(newer.kind(), ErrorKind::Unsupported, "{newer}");
    }

    store.has_counted(5).await;

    assert_eq!(
        told.iter().filter(|kind| **kind == ErrorKind::Corrupt).count(),
        1,
        "{told:?}"
    );

    bus.remove_topics().await.unwrap();
    bus.close().await.unwrap();
}

/// A bus that refuses every second message.
#[derive(Clone, Debug, Default)]
struct Refusing {
    count: Arc<AtomicU64>,
    taken: Arc<Mutex<Vec<String>>>,
}

impl Bus for Refusing {
    fn capability(&self) -> Capability {
        Capability::new("test").groups().acks().replay()
    }

    async fn publish(&self, message: Message) -> Result<()> {
        if self.count.fetch_add(1, SeqCst).is_multiple_of(2) {
            return Err(lost("publish"));
        }
        self.taken.lock().unwrap().push(message.id().to_string());
        Ok(())
    }

    async fn publish_batch(&self, _: Vec<Message>) -> Outcomes<()> {
        Vec::new().into()
    }

    async fn subscribe(&self, _: &Pattern, _: Options) -> Result<Subscription> {
        Err(lost("subscribe"))
    }

    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

/// Otherwise a long outage would never end, since the accumulated clicks take many messages.
async fn a_message_that_is_refused_repeats_no_other() {
    let bus = Refusing::default();
    let relay = Relay::new(memory(), bus.clone(), topic()).unwrap();

    for _ in 0..3 {
        assert!(relay.add(&batch(10_001)).await.is_err());
    }

    relay.add(&batch(10_001)).await.unwrap();
    assert_eq!(*bus.taken.lock().unwrap(), ["7-0", "7-1", "7-2"]);
}

async fn a_bus_that_forgets_is_refused() {
    let bus = pubsub::Memory::new();
    let topic = topic();
    let refused = Relay::new(memory(), bus.clone(), topic.clone()).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
    let refused = ClickWorker::join(&bus, &topic, memory()).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
}
