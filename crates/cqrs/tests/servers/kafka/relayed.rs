//! A store whose logs are read through Kafka, to run the cases of the contract about logs and read models.

use std::sync::Arc;

use cqrs::{
    AppendError, Appended, Checkpoint, CommandId, EventStore, Feed, KafkaFeed, Memory, NewEvents, Polling,
    Position, Result, StreamId,
    backend::{Batch, Capability, DynCheckpointStore},
    conformance::{self, Case, Fixture},
};
use testkit::Failed;

use crate::kafka::topic::Topic;

/// The cases that read logs. The others would only test the store in memory.
const OF_LOGS: [&str; 16] = [
    "a_shard_has_its_events_in_order_and_without_gaps",
    "a_log_is_read_in_parts",
    "nothing_appears_behind_a_reader",
    "an_append_that_is_held_open_is_missed_by_no_reader",
    "news_come_at_once_when_there_are_any",
    "new_events_wake_waiting_readers",
    "news_come_from_the_other_handle_too",
    "every_view_shows_a_write_to_callers_that_wait_for_it",
    "a_token_of_several_writes_is_waited_for",
    "an_event_stands_where_the_append_said",
    "large_events_are_kept",
    "metadata_comes_back_with_its_event",
    "the_largest_metadata_fits_beside_the_largest_event",
    "a_store_is_well",
    "after_the_end_nothing_is_taken",
    "closing_reaches_waiting_callers",
];

#[derive(Clone, Debug)]
struct Relayed {
    store: Memory,
    feed: KafkaFeed,
}

pub(crate) fn cases() -> Vec<Case> {
    conformance::cases()
        .into_iter()
        .filter(|case| OF_LOGS.contains(&case.name))
        .collect()
}

pub(crate) async fn run(case: &Case, url: &str) -> std::result::Result<(), Failed> {
    let store = Memory::with_shards(4);
    let topic = Topic::new(url).await?;
    let relay = topic.relay(&store).await?;
    let relaying = tokio::spawn(async move { relay.run().await });

    let open = async || {
        Ok::<_, Failed>(Relayed {
            store: store.clone(),
            feed: topic.feed().await?,
        })
    };

    let one = open().await?;
    let other = open().await?;
    let held = store.clone();

    let hold = move |stream, events, wait| -> cqrs::backend::BoxFuture<'static, _> {
        let store = held.clone();
        let append = tokio::task::spawn_blocking(move || store.append_held(&stream, 0, &events, wait));
        Box::pin(async { append.await.unwrap_or_else(|e| panic!("{e}")) })
    };

    case.run(Fixture::new(
        Arc::new(one),
        Arc::new(other),
        Arc::new(store.clone()),
        Arc::new(hold),
    ))
    .await;

    relaying.abort();
    topic.remove().await
}

impl Relayed {
    /// Returns everything that is stored, except for the last event of this shard.
    async fn nearly_all(&self, of: u32) -> Result<Option<Checkpoint>> {
        let mut seen = Checkpoint::default();
        for shard in 0..self.store.capability().shards {
            let mut number = 0;
            while let Some(last) = self.store.read_shard(shard, number, usize::MAX).await?.last() {
                number = last.position().number;
            }

            if shard == of && number == 0 {
                return Ok(None);
            }

            seen.advance(Position {
                shard,
                number: number - u64::from(shard == of),
            });
        }

        Ok(Some(seen))
    }
}

impl Feed for Relayed {
    fn capability(&self) -> Capability {
        self.feed.capability()
    }

    /// Waits until the relay has copied the stored events.
    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        if let Some(before) = self.nearly_all(shard).await? {
            self.feed.wait_for_events(&before, Polling::default()).await?;
        }
        self.feed.read_shard(shard, after, limit).await
    }

    async fn wait_for_events(&self, seen: &Checkpoint, polling: Polling) -> Result<()> {
        self.feed.wait_for_events(seen, polling).await
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.feed.health().await
    }

    async fn close(&self) -> Result<()> {
        self.feed.close().await?;
        self.store.close().await
    }
}

impl EventStore for Relayed {
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        self.store.append(stream, expected, events).await
    }

    async fn read(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        self.store.read(stream, after, limit).await
    }

    async fn find(&self, stream: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        self.store.find(stream, command).await
    }

    fn registers(&self) -> Arc<dyn DynCheckpointStore> {
        self.store.registers()
    }
}
