//! Notices that a log has other events than those which a reader has seen.
//!
//! After a failover to a replica that lags, new events get the numbers of lost ones. A position alone does
//! not show that once the log has grown again. So a reader remembers digests of its last events, and compares
//! them whenever a batch comes from another server.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    num::NonZeroU64,
};

use backends::{Error, ErrorKind, Result, Retry};
use parking_lot::Mutex;

use crate::{Batch, DynFeed, Recorded};

/// How many events of a shard are compared. Clients repeat lost commands, so a single event may well be the
/// same again.
const WINDOW: usize = 64;
/// How many bytes of a payload count for its digest.
const MAX_HASHED: usize = 1_024;

/// The last events that one reader has seen. It stays empty for feeds whose batches name no server.
#[derive(Default)]
pub(crate) struct History {
    shards: Mutex<BTreeMap<u32, Tail>>,
}

/// The last events of one shard.
#[derive(Clone)]
struct Tail {
    /// The server that is known to have them.
    server: NonZeroU64,
    /// The number of the last one.
    end: u64,
    /// The digests of up to `WINDOW` consecutive events that end at `end`, oldest first.
    digests: VecDeque<u64>,
    /// Why the last read has found events to be lost.
    loss: Option<String>,
}

impl History {
    /// Reads like [`DynFeed::read_shard`]. Returns `Corrupt` if the log no longer has the events that earlier
    /// calls have returned.
    pub(crate) async fn read(
        &self,
        feed: &dyn DynFeed,
        shard: u32,
        after: u64,
        limit: usize,
    ) -> Result<Batch> {
        let result = self.read_checked(feed, shard, after, limit).await;

        if let Some(tail) = self.shards.lock().get_mut(&shard) {
            match &result {
                Ok(batch) => tail.extend(batch),
                Err(error) if error.kind() == ErrorKind::Corrupt => tail.loss = Some(error.to_string()),
                Err(_) => {}
            }
        }

        result
    }

    /// The message of the `Corrupt` error, if the last read of some shard has found that events are lost.
    pub(crate) fn loss(&self) -> Option<String> {
        self.shards.lock().values().find_map(|tail| tail.loss.clone())
    }

    /// Reads a batch. If it comes from another server than the last one, reads the remembered events from
    /// that server too, and compares them.
    async fn read_checked(&self, feed: &dyn DynFeed, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        let batch = feed.read_shard(shard, after, limit).await?;
        let Some(server) = batch.server() else {
            return Ok(batch);
        };

        // The usual case: the server is the same as before, so there is nothing to compare.
        let remembered = match self.shards.lock().get(&shard) {
            Some(tail) if tail.server == server => return Ok(batch),
            remembered => remembered.cloned(),
        };

        // Without remembered events, as after resuming from a checkpoint, there is nothing to compare yet.
        // The events before `after` are then remembered as they are now.
        let (end, length) = match &remembered {
            Some(tail) => (tail.end, tail.digests.len()),
            None => (after, WINDOW),
        };

        let current = Tail::read(feed, shard, server, end, length).await?;

        if remembered.is_some_and(|remembered| remembered.digests != current.digests) {
            let text = format!(
                "the log of shard {shard} has other events up to {end} than were seen: the server has lost events"
            );

            return Err(Error::new(
                ErrorKind::Corrupt,
                feed.capability().backend,
                "read",
                text,
            ));
        }

        self.shards.lock().insert(shard, current);
        Ok(batch)
    }
}

impl Tail {
    /// Reads at most `length` events up to the number `end`.
    async fn read(
        feed: &dyn DynFeed,
        shard: u32,
        server: NonZeroU64,
        end: u64,
        length: usize,
    ) -> Result<Self> {
        let start = end.saturating_sub(length as u64);
        let mut tail = Self {
            server,
            end: start,
            digests: VecDeque::new(),
            loss: None,
        };

        while tail.end < end {
            let batch = feed
                .read_shard(shard, tail.end, (end - tail.end) as usize)
                .await?;

            if batch.server() != Some(server) {
                let text = "the server has changed during the request";
                let error = Error::new(ErrorKind::Unavailable, feed.capability().backend, "read", text);
                return Err(error.with_retry(Retry::Safe));
            }

            if batch.is_empty() {
                break;
            }
            tail.extend(&batch);
        }

        Ok(tail)
    }

    /// Remembers the last events of a batch that was read successfully.
    fn extend(&mut self, batch: &Batch) {
        self.loss = None;

        let first = batch.len().saturating_sub(WINDOW);
        for event in (first..batch.len()).filter_map(|index| batch.get(index)) {
            let number = event.position().number;
            // The event was seen before.
            if number <= self.end {
                continue;
            }

            // The digests must be consecutive, so they start anew after a gap.
            if number > self.end + 1 {
                self.digests.clear();
            } else if self.digests.len() == WINDOW {
                self.digests.pop_front();
            }

            self.digests.push_back(digest(&event));
            self.end = number;
        }
    }
}

fn digest(event: &Recorded<'_>) -> u64 {
    let payload = event.payload();
    let payload_prefix = &payload[..payload.len().min(MAX_HASHED)];

    let mut hasher = DefaultHasher::new();
    (
        event.stream(),
        event.version(),
        event.kind().name(),
        payload.len(),
        payload_prefix,
    )
        .hash(&mut hasher);

    hasher.finish()
}
