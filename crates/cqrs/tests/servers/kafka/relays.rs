//! Relays and their readers.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use cqrs::{
    Aggregates, Checkpoint, ErrorKind, EventStore as _, Feed, KafkaFeed, Memory, NewEvents, Polling,
    StreamId, View,
    backend::{Batch, Capability},
};
use testkit::{Failed, KafkaServer, SplitMix64};
use tokio::{
    task::{JoinSet, block_in_place},
    time::{interval, timeout},
};

use super::topic::Topic;
use crate::count::{Counter, Counts, SOON, Up, Zeros};

const SHARDS: u32 = 2;

/// Runs three concurrent relays. Each is stopped several times at a random point.
fn relay(topic: &Arc<Topic>, store: &Memory) -> JoinSet<Result<(), String>> {
    const LIVES: u64 = 6;

    let mut relays = JoinSet::new();
    for seed in 0..3 {
        let topic = Arc::clone(topic);
        let source = Source {
            store: store.clone(),
            reads: Arc::default(),
        };

        relays.spawn(async move {
            let mut random = SplitMix64(seed);
            for _ in 0..LIVES {
                let relay = topic.relay(&source).await.map_err(|error| format!("{error:?}"))?;
                let last = source.reads.load(Ordering::SeqCst) + 4 + random.below(20);
                let mut run = pin!(relay.run());

                let mut looks = interval(Duration::from_millis(1));
                while source.reads.load(Ordering::SeqCst) < last {
                    let ended = timeout(Duration::from_micros(random.below(3_000)), &mut run).await;
                    ended.map_or(Ok(()), |ended| Err(format!("a relay ended by itself: {ended:?}")))?;
                    looks.tick().await;
                }
            }

            Ok(())
        });
    }

    relays
}

/// Counts its reads.
#[derive(Clone, Debug)]
struct Source {
    store: Memory,
    reads: Arc<AtomicU64>,
}

impl Feed for Source {
    fn capability(&self) -> Capability {
        self.store.capability()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> cqrs::Result<Batch> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        // Small batches, so that the relays often interfere.
        self.store.read_shard(shard, after, limit.min(5)).await
    }

    async fn wait_for_events(&self, seen: &Checkpoint, polling: Polling) -> cqrs::Result<()> {
        self.store.wait_for_events(seen, polling).await
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> cqrs::Result<()> {
        self.store.health().await
    }

    async fn close(&self) -> cqrs::Result<()> {
        self.store.close().await
    }
}

pub(crate) async fn end(url: &str) -> Result<(), Failed> {
    let store = Memory::with_shards(SHARDS);
    let topic = Arc::new(Topic::new(url).await?);
    topic.relay(&store).await?;

    let feed = topic.feed().await?;
    let view = View::follow(&feed, Counts::default());
    let mut relays = relay(&topic, &store);
    let counters = Aggregates::<Counter, _>::new(&store);
    let mut random = SplitMix64(7);
    let mut pace = interval(Duration::from_millis(1));

    let mut token = Checkpoint::default();
    while !relays.is_empty() {
        for _ in 0..5 {
            let done = counters.execute(&random.below(9).to_string(), Up).await;
            token.advance(done.map_err(|error| format!("{error:?}"))?.position);
        }

        pace.tick().await;
        while let Some(ended) = relays.try_join_next() {
            ended??;
        }
    }

    // The next relay continues where they stopped.
    let last = topic.relay(&store).await?;
    let last = tokio::spawn(async move { last.run().await });
    view.wait(token.clone(), SOON).await?;
    assert!(view.parked().is_empty(), "{:?}", view.parked());
    assert_eq!(view.read(|counts| counts.0.values().sum::<u64>()), token.total());
    compare(&store, &feed, 1).await?;
    compare(&store, &topic.feed().await?, 2).await?;
    store.close().await?;
    assert_eq!(
        last.await?.err().map(|error| error.kind()),
        Some(ErrorKind::Closed)
    );
    topic.remove().await
}

/// A broker is killed while events arrive, and restarted after some of them.
pub(crate) async fn away(jars: &str) -> Result<(), Failed> {
    // By default, a killed broker can return only after 9 s.
    let settings = "broker.session.timeout.ms=1000\nbroker.heartbeat.interval.ms=200\n";
    let mut broker = block_in_place(|| KafkaServer::start(jars, settings, &[]))?;
    let store = Memory::with_shards(SHARDS);
    let topic = Topic::new(&format!("kafka://{}", broker.addr())).await?;
    let relay = topic.relay(&store).await?;
    let relaying = tokio::spawn(async move { relay.run().await });
    let feed = topic.feed().await?;
    let view = View::follow(&feed, Counts::default());
    let counters = Aggregates::<Counter, _>::new(&store);

    let more = async || {
        let mut token = Checkpoint::default();
        for count in 0..2_000 {
            let done = counters.execute(&(count % 9).to_string(), Up).await;
            token.advance(done.map_err(|error| format!("{error:?}"))?.position);
        }
        Ok::<_, Failed>(token)
    };

    // Some of these events may not have been copied yet.
    let before = more().await?;
    block_in_place(|| broker.server().kill())?;
    let meanwhile = more().await?;
    assert!(!view.status().seen.covers(&meanwhile));
    block_in_place(|| broker.server().restart())?;

    let after = more().await?;
    view.wait(after.clone(), 4 * SOON).await?;

    assert!(
        after.covers(&before) && view.parked().is_empty(),
        "{:?}",
        view.parked()
    );

    assert_eq!(view.read(|counts| counts.0.values().sum::<u64>()), after.total());
    compare(&store, &topic.feed().await?, 3).await?;
    relaying.abort();
    Ok(())
}

/// Reads batches at random positions, and compares the feed with the store.
async fn compare(store: &Memory, feed: &KafkaFeed, seed: u64) -> Result<(), Failed> {
    let mut random = SplitMix64(seed);
    for _ in 0..30 {
        let shard = random.below(SHARDS.into()) as u32;
        let end = end_of(store, shard).await?;
        let mut after = random.below(end + 1);
        let limit = 1 + random.below(2_000) as usize;

        // Continues with the next batches.
        for _ in 0..3 {
            let batch = feed.read_shard(shard, after, limit).await?;
            assert!(
                batch.len() <= limit && (batch.is_empty() == (after == end)),
                "{limit} after {after}"
            );

            let mut expected = Vec::new();
            while expected.len() < batch.len() {
                let stored =
                    store.read_shard(shard, after + expected.len() as u64, batch.len() - expected.len());
                expected.extend(stored.await?.iter().map(|event| format!("{event:?}")));
            }

            assert!(
                batch.iter().map(|event| format!("{event:?}")).eq(expected),
                "{limit} after {after}"
            );
            after += batch.len() as u64;
            assert!(!batch.is_end() || after == end, "no end at {after} of {end}");
        }
    }

    Ok(())
}

async fn end_of(store: &Memory, shard: u32) -> Result<u64, Failed> {
    let mut end = 0;
    while let Some(last) = store.read_shard(shard, end, usize::MAX).await?.last() {
        end = last.position().number;
    }
    Ok(end)
}

/// Copies several megabytes of events to each shard, which is more than a feed keeps in memory.
async fn fill(topic: &Topic, store: &Memory) -> Result<KafkaFeed, Failed> {
    let mut token = Checkpoint::default();
    for key in 0..40 {
        let size = if key == 7 { NewEvents::MAX_BYTES } else { 20_000 };
        let mut events = NewEvents::new();
        events.add(
            &[size, 10, 20_000, 20_000, 20_000, 20_000, 100_000].map(Zeros),
            None,
        )?;

        token.advance(
            store
                .append(&StreamId::new("zeros", &key.to_string())?, 0, &events)
                .await?
                .position,
        );
    }

    let relay = topic.relay(store).await?;
    let relaying = tokio::spawn(async move { relay.run().await });
    let feed = topic.feed().await?;
    let view = View::follow(&feed, Counts::default());

    // None of these events is a counter, so the view parks all streams, and still sees every event.
    let _ = view.wait(token.clone(), SOON).await;
    assert!(view.status().seen.covers(&token));
    relaying.abort();
    Ok(feed)
}

pub(crate) async fn anywhere(url: &str) -> Result<(), Failed> {
    let store = Memory::with_shards(SHARDS);
    let topic = Topic::new(url).await?;
    let feed = fill(&topic, &store).await?;

    let mut readers = JoinSet::new();
    for seed in 0..4 {
        let store = store.clone();
        let feed = feed.clone();

        readers.spawn(async move {
            compare(&store, &feed, seed)
                .await
                .map_err(|error| format!("{error:?}"))
        });
    }

    while let Some(read) = readers.join_next().await {
        read??;
    }
    topic.remove().await
}

pub(crate) async fn deleted(url: &str) -> Result<(), Failed> {
    let store = Memory::with_shards(1);
    let topic = Topic::new(url).await?;
    fill(&topic, &store).await?;
    topic.cut(3).await?;

    let feed = topic.feed().await?;
    let gone = feed.read_shard(0, 0, 10).await;
    assert_eq!(gone.err().map(|error| error.kind()), Some(ErrorKind::Corrupt));

    let end = end_of(&store, 0).await?;
    assert_eq!(feed.read_shard(0, end - 1, 10).await?.len(), 1);
    topic.remove().await
}

pub(crate) async fn refused(url: &str) -> Result<(), Failed> {
    let topic = Topic::new(url).await?;
    let missing = topic.feed().await.err().map(|error| error.kind());
    assert_eq!(missing, Some(ErrorKind::Unavailable));
    topic.relay(&Memory::with_shards(3)).await?;

    let other = cqrs::KafkaRelay::open(topic.kafka.clone(), &topic.name, &Memory::with_shards(2)).await;
    assert_eq!(other.err().map(|error| error.kind()), Some(ErrorKind::Config));
    assert_eq!(topic.feed().await?.capability().shards, 3);
    topic.remove().await?;

    let topic = Topic::new(url).await?;
    let store = Memory::with_shards(SHARDS);
    fill(&topic, &store).await?;
    topic.relay(&store).await?;

    // A store that has lost its events, and then has others in their place.
    let other = Memory::with_shards(SHARDS);
    for is_further in [false, true] {
        if is_further {
            for key in 0..400 {
                let mut events = NewEvents::new();
                events.add(&[Zeros(1)], None)?;
                other
                    .append(&StreamId::new("zeros", &key.to_string())?, 0, &events)
                    .await?;
            }
        }

        let refused = cqrs::KafkaRelay::open(topic.kafka.clone(), &topic.name, &other).await;
        assert_eq!(refused.err().map(|error| error.kind()), Some(ErrorKind::Corrupt));
    }

    topic.remove().await
}
