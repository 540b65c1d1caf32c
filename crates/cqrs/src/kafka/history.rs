//! Reads events that are no longer in memory. Each reader of old events gets a consumer, which is kept for
//! its next read.
//!
//! A `KafkaFeed` keeps only the newest events in memory. Older ones are read from the topic by a
//! [`Cursor`]. A record holds consecutive events, and relays may have written some of them repeatedly, so
//! a cursor skips what its reader has.

use std::{sync::Arc, time::Duration};

use backends::{__private::compile_once, Result};
use parking_lot::Mutex;
use rdkafka::ClientConfig;

use super::partition::{Partition, blocking, first_number, last_number};
use crate::backend::Batch;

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
    last_read: u64,
    /// The offset after the last record of the partition, as last fetched from the brokers; 0 before that.
    end: i64,
    /// The last record, if only a part of it fitted into the batch. The next read begins with it.
    unfinished: Option<Batch>,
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

    /// Returns events of a shard after the number `after`. It stops soon after `first_cached`, the first
    /// event in memory. Returns `None` if the events were deleted.
    ///
    /// Cancel safe.
    pub(super) fn read(
        self: &Arc<Self>,
        shard: u32,
        after: u64,
        limit: usize,
        first_cached: u64,
    ) -> impl Future<Output = Result<Option<Batch>>> {
        compile_once(self.read_from_brokers(shard, after, limit, first_cached))
    }

    async fn read_from_brokers(
        self: &Arc<Self>,
        shard: u32,
        after: u64,
        limit: usize,
        first_cached: u64,
    ) -> Result<Option<Batch>> {
        let history = Arc::clone(self);
        blocking(move || {
            let Some(mut cursor) = history.cursor(shard, after)? else {
                return Ok(None);
            };

            let batch = cursor.read(limit, first_cached)?;
            if batch.is_empty() {
                return Ok(None);
            }

            // The reader has more old events to read, so its cursor is kept.
            if cursor.last_read + 1 < first_cached {
                history.keep_idle(cursor);
            }

            Ok(Some(batch))
        })
        .await
    }

    fn keep_idle(&self, cursor: Cursor) {
        let mut idle = self.idle.lock();
        idle.push(cursor);
        if idle.len() > MAX_IDLE {
            // The oldest cursor is dropped outside of the lock, since closing its consumer blocks.
            let oldest = idle.remove(0);
            drop(idle);
            drop(oldest);
        }
    }

    /// Returns an idle or a new cursor whose next event is `last_read + 1`, or `None` if that event was
    /// deleted.
    fn cursor(&self, shard: u32, last_read: u64) -> Result<Option<Cursor>> {
        let mut idle = self.idle.lock();
        if let Some(index) = idle
            .iter()
            .rposition(|cursor| cursor.shard == shard && cursor.last_read == last_read)
        {
            return Ok(Some(idle.remove(index)));
        }

        drop(idle);
        let mut partition = Partition::new(&self.config, &self.topic, shard, self.request_timeout)?;

        let found = partition.seek_to_event(last_read + 1)?;
        Ok(found.then_some(Cursor {
            partition,
            shard,
            last_read,
            end: 0,
            unfinished: None,
        }))
    }
}

impl Cursor {
    /// Reads up to `limit` events after `last_read`. Starts no further record once the event `first_cached`
    /// is next.
    fn read(&mut self, limit: usize, first_cached: u64) -> Result<Batch> {
        let mut batch = Batch::builder(self.shard);
        let mut remaining = limit;
        while remaining > 0 && self.last_read + 1 < first_cached {
            let Some(record) = self.record_with_next_event()? else {
                break;
            };

            let record = record.after(self.last_read);
            let added = batch.extend(&record, remaining);
            self.last_read += added as u64;
            remaining -= added;

            if added < record.len() {
                self.unfinished = Some(record);
                break;
            }
        }

        Ok(batch.build_partial())
    }

    /// Returns a record that contains the event after `last_read`, or `None` if that event was deleted.
    fn record_with_next_event(&mut self) -> Result<Option<Batch>> {
        if let Some(record) = self.unfinished.take() {
            return Ok(Some(record));
        }

        let wanted = self.last_read + 1;
        loop {
            let gap_offset = match self.next_record()? {
                // The reader has all events of this record.
                Some((_, record)) if last_number(&record) < wanted => continue,
                Some((_, record)) if first_number(&record) <= wanted => return Ok(Some(record)),
                Some((offset, _)) => offset,
                None => self.end,
            };

            // The next record skips the wanted event, or the partition ends. So the cursor has been reading a
            // relay's repetition of older events, which stops here. The first copy of the wanted event is at
            // an earlier offset.
            let is_found = self.partition.seek_to_event_before(wanted, gap_offset)?;
            if !is_found {
                return Ok(None);
            }
        }
    }

    /// Returns the next record of the partition, and its offset.
    fn next_record(&mut self) -> Result<Option<(i64, Batch)>> {
        if self.partition.next_offset >= self.end {
            let (_, high) = self.partition.watermarks()?;
            self.end = high;
        }
        self.partition.next_record(self.end)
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
        // The first and the last event of each record. Where the numbers go back, a relay repeats events.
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
                assert!(batch.push(number, "a-b", number, ("c", 1), b"d", &[]));
            }
            let (payload, count) = record::write(&batch.build_partial(), 0);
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
        // Read from every position to the end. `end + 1` says that none of the events is in memory.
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

    const TIMEOUT: Duration = Duration::from_mins(1);
}
