//! A store that loses events, and gets equal ones in their places.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use cqrs::{
    Checkpoint, CommandIds, ErrorKind, EventHandler, Feed, HandlerResult, KafkaRelay, Memory, Polling,
    Position, Reactor, Recorded,
    backend::{Batch, Capability},
};
use testkit::{Failed, eventually};
use tokio::{sync::watch, task::block_in_place};

use super::topic::Topic;
use crate::count::SOON;

/// A log whose events differ only by their stamps.
#[derive(Clone, Debug)]
struct Log {
    stamps: watch::Sender<Vec<u64>>,
    reads: Arc<AtomicU64>,
}

impl Feed for Log {
    fn capability(&self) -> Capability {
        Capability::new("log", 1).stamps()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> cqrs::Result<Batch> {
        let stamps = self.stamps.borrow().clone();
        let is_end = after as usize + limit >= stamps.len();

        let mut batch = Batch::builder(shard);
        for (number, stamp) in (1..).zip(stamps).skip(after as usize).take(limit) {
            assert!(batch.push(number, "counter-a", number, ("counted", 1), b"", &[]));
            batch.set_stamp(stamp);
        }
        self.reads.fetch_add(1, Ordering::SeqCst);
        Ok(batch.build(is_end))
    }

    async fn wait_for_events(&self, seen: &Checkpoint, _: Polling) -> cqrs::Result<()> {
        let has_new_events = |stamps: &Vec<u64>| stamps.len() as u64 > seen.at(0);
        let _ = self.stamps.subscribe().wait_for(has_new_events).await;
        Ok(())
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> cqrs::Result<()> {
        Ok(())
    }

    async fn close(&self) -> cqrs::Result<()> {
        Ok(())
    }
}

struct Ignore;

impl EventHandler for Ignore {
    async fn handle(&self, _: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        Ok(())
    }
}

/// Runs a reactor on the topic until it has handled the event `number`.
async fn react_until(number: u64, topic: &Topic, progress: &Memory) -> cqrs::Result<()> {
    let feed = topic.feed().await?;
    let reactor = Reactor::builder("mails")
        .start_at_beginning()
        .start(&feed, progress, Ignore)
        .await?;

    let handled = reactor.wait(Position { shard: 0, number }, SOON).await;
    reactor.close().await?;
    handled
}

pub(crate) async fn replaced(url: &str) -> Result<(), Failed> {
    let log = Log {
        stamps: watch::Sender::new(vec![11, 12]),
        reads: Arc::default(),
    };
    let progress = Memory::new();
    let topic = Topic::new(url).await?;
    let relay = topic.relay(&log).await?;
    let relaying = tokio::spawn(async move { relay.run().await });

    // A restart alone is no loss.
    react_until(2, &topic, &progress).await?;
    log.stamps.send_replace(vec![11, 12, 13]);
    react_until(3, &topic, &progress).await?;

    // A relay that goes on takes fewer reads than one that keeps checking the end of the topic.
    log.reads.store(0, Ordering::SeqCst);
    log.stamps.send_replace(vec![11, 22, 23, 24]);
    let has_retried = || log.reads.load(Ordering::SeqCst) > 4;
    block_in_place(|| eventually(SOON, "the relay retries", has_retried));
    relaying.abort();

    let copied = topic.feed().await?.read_shard(0, 0, 10).await?;
    assert!(
        copied
            .iter()
            .map(|event| event.stamp())
            .eq([11, 12, 13].map(Some))
    );
    let refused = KafkaRelay::open(topic.kafka.clone(), &topic.name, &log).await;
    assert_eq!(refused.err().map(|error| error.kind()), Some(ErrorKind::Corrupt));
    topic.remove().await?;

    // The operator copies all events again. The progress of the reactor does not fit them.
    let topic = Topic::new(url).await?;
    let relay = topic.relay(&log).await?;
    let relaying = tokio::spawn(async move { relay.run().await });
    let stopped = react_until(4, &topic, &progress).await;
    assert_eq!(stopped.err().map(|error| error.kind()), Some(ErrorKind::Corrupt));

    relaying.abort();
    topic.remove().await
}
