//! Reads events that are no longer in memory. Each reader of old events gets a consumer, which is kept for
//! its next read.
//!
//! A `KafkaFeed` keeps only the newest events in memory. Older ones are read from the topic by a
//! [`Cursor`]. A record holds consecutive events, and relays may have written some of them repeatedly, so
//! a cursor skips what its reader has.

use std::{sync::Arc, time::Duration};

use backends::Result;
use parking_lot::Mutex;
use rdkafka::ClientConfig;

use super::partition::{Partition, blocking, first_of, last_of};
use crate::Batch;

/// The maximum number of idle consumers. A read model that is rebuilt needs one for each shard.
const MAX_IDLE: usize = 64;

pub(super) struct History {
    pub(super) config: ClientConfig,
    pub(super) topic: Box<str>,
    pub(super) request_timeout: Duration,
    /// In the order of their last use.
    idle: Mutex<Vec<Cursor>>,
}

struct Cursor {
    partition: Partition,
    shard: u32,
    /// The number of the last event that the reader got.
    at: u64,
    /// The offset after the last record of the partition, as last fetched from the brokers; 0 before that.
    end: i64,
    /// The last record if it did not fit into the batch. Its offset is not needed, and is always 0.
    rest: Option<(i64, Batch)>,
}

impl History {
    pub(super) fn new(config: ClientConfig, topic: &str, request_timeout: Duration) -> Self {
        Self {
            config,
            topic: topic.into(),
            request_timeout,
            idle: Mutex::default(),
        }
    }

    /// Returns events of a shard after the number `after`. It stops soon after `known`, the first event in
    /// memory. Returns `None` if the events were deleted.
    ///
    /// Cancel safe.
    pub(super) async fn read(
        self: &Arc<Self>,
        shard: u32,
        after: u64,
        limit: usize,
        known: u64,
    ) -> Result<Option<Batch>> {
        let history = Arc::clone(self);
        blocking(move || {
            let Some(mut cursor) = history.cursor(shard, after)? else {
                return Ok(None);
            };

            let batch = cursor.read(limit, known)?;
            if batch.is_empty() {
                return Ok(None);
            }

            // The reader has more old events to read, so its cursor is kept.
            if cursor.at + 1 < known {
                let mut idle = history.idle.lock();
                idle.push(cursor);
                // The oldest cursor is dropped outside of the lock.
                let unused = (idle.len() > MAX_IDLE).then(|| idle.remove(0));
                drop(idle);
                drop(unused);
            }

            Ok(Some(batch))
        })
        .await
    }

    /// Returns an idle or a new cursor whose next event is `at + 1`, or `None` if that event was deleted.
    fn cursor(&self, shard: u32, at: u64) -> Result<Option<Cursor>> {
        let mut idle = self.idle.lock();
        if let Some(index) = idle
            .iter()
            .rposition(|cursor| cursor.shard == shard && cursor.at == at)
        {
            return Ok(Some(idle.remove(index)));
        }

        drop(idle);
        let mut partition = Partition::new(&self.config, &self.topic, shard, self.request_timeout)?;

        let found = partition.find(at + 1)?;
        Ok(found.then_some(Cursor {
            partition,
            shard,
            at,
            end: 0,
            rest: None,
        }))
    }
}

impl Cursor {
    /// Reads up to `limit` events after `at`. Starts no further record once the event `known` is next.
    fn read(&mut self, limit: usize, known: u64) -> Result<Batch> {
        let mut batch = Batch::builder(self.shard);
        let mut left = limit;
        while left > 0 && self.at + 1 < known {
            let record = match self.next()? {
                // The reader has all events of this record.
                Some((_, record)) if last_of(&record) <= self.at => continue,
                // This record has the next event.
                Some((_, record)) if first_of(&record) <= self.at + 1 => record,
                // A gap, or the end of the partition: the cursor has followed repeated records, which end
                // here. The first copy of the next event is at an earlier offset.
                later => {
                    let before = later.map_or(self.end, |(offset, _)| offset);
                    if self.partition.find_before(self.at + 1, before)? {
                        continue;
                    }
                    break;
                }
            };

            let record = record.after(self.at);
            let added = batch.extend(&record, left);
            self.at += added as u64;
            left -= added;

            if added < record.len() {
                self.rest = Some((0, record));
                break;
            }
        }

        Ok(batch.build(false))
    }

    /// Returns the next record, and its offset.
    fn next(&mut self) -> Result<Option<(i64, Batch)>> {
        if self.rest.is_some() {
            return Ok(self.rest.take());
        }

        if self.partition.next >= self.end {
            self.end = self.partition.ends()?.1;
        }
        self.partition.next(self.end)
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::{
        mocking::MockCluster,
        producer::{BaseProducer, BaseRecord, Producer as _},
    };

    use super::*;
    use crate::kafka::{partition::config, record};

    /// The records that relays leave if they are restarted again and again.
    #[tokio::test(flavor = "multi_thread")]
    async fn every_event_is_found_among_repetitions() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("bank", 1, 1).unwrap();
        let mut config = config(ClientConfig::new(), "bank");
        config.set("bootstrap.servers", brokers.bootstrap_servers());

        let producer: BaseProducer = config.create().unwrap();
        let mut end = 0;
        for (first, last) in [
            (1, 10),
            (11, 15),
            (1, 4),
            (5, 9),
            (16, 40),
            (10, 12),
            (13, 16),
            (17, 20),
            (41, 50),
            (51, 60),
            (45, 48),
            (49, 52),
        ] {
            let mut batch = Batch::builder(0);
            for number in first..=last {
                assert!(batch.push(number, "a-b", number, ("c", 1), b"d"));
            }
            let (payload, count) = record::write(&batch.build(false), 0);
            assert_eq!(count as u64, last + 1 - first);
            producer
                .send(BaseRecord::<(), _>::to("bank").partition(0).payload(&payload))
                .map_err(|_| ())
                .unwrap();

            // Relays send one record after the other.
            producer.flush(TIMEOUT).unwrap();
            end = end.max(last);
        }

        let history = Arc::new(History::new(config, "bank", TIMEOUT));
        for (start, limit) in (0..end).zip([1, 7, 100].into_iter().cycle()) {
            let mut after = start;
            while after < end {
                let batch = history.read(0, after, limit, end + 1).await.unwrap().unwrap();
                let numbers = batch.iter().map(|event| event.position().number);
                assert!(numbers.eq(after + 1..=after + batch.len() as u64) && !batch.is_empty());
                after += batch.len() as u64;
            }
        }
    }

    const TIMEOUT: Duration = Duration::from_secs(60);
}
