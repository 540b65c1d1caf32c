//! Notices that a log has other events than those which a reader has seen.
//!
//! After a restore or a failover, new events get the numbers of lost ones. A position alone does not show
//! that once the log has grown again. So a reader remembers its last event of each shard, and looks for it
//! again before it uses later ones. `stamp.rs` explains why one event is enough.

use std::{collections::BTreeMap, num::NonZeroU64, time::Duration};

use backends::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    Checkpoint, Recorded,
    backend::{Batch, DynFeed},
    stamp::{Fingerprint, short_stamp},
};

/// How often the last event of a log without new events is looked for.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The last events that one reader has seen.
#[derive(Default)]
pub(crate) struct History {
    shards: Mutex<BTreeMap<u32, Tail>>,
}

/// The end of what was seen of one shard.
#[derive(Clone, Default)]
struct Tail {
    /// The number of the last event.
    number: u64,
    /// `None` if the reader has resumed from a checkpoint, and has not read that event yet.
    event: Option<SeenEvent>,
    /// The short stamp of the event, which a checkpoint may come with; 0 if it is unknown.
    stamp: u32,
    /// The server that is known to have the event, if the feed names one.
    server: Option<NonZeroU64>,
    /// When the event was last found; `None` if it has to be looked for now.
    checked_at: Option<Instant>,
    loss: Option<Loss>,
}

#[derive(Clone)]
struct SeenEvent {
    stream: Box<str>,
    version: u64,
    fingerprint: Fingerprint,
}

#[derive(Clone)]
struct Loss {
    /// The text of the error that has revealed it.
    reason: Box<str>,
    /// Whether it stays, whatever later reads return.
    is_final: bool,
}

impl History {
    /// Reads like [`DynFeed::read_shard`]. Returns `Corrupt` if the log no longer has the events that earlier
    /// calls have returned, and so does every later call.
    pub(crate) async fn read(
        &self,
        feed: &dyn DynFeed,
        shard: u32,
        after: u64,
        limit: usize,
    ) -> Result<Batch> {
        let mut tail = self.shards.lock().get(&shard).cloned().unwrap_or_default();
        if let Some(loss) = tail.loss.as_ref().filter(|loss| loss.is_final) {
            return Err(Error::new(ErrorKind::Corrupt, "log", "read", &*loss.reason));
        }
        if tail.event.is_none() {
            tail.number = after;
        }

        let result = tail.read(feed, shard, after, limit).await;
        match &result {
            Ok(_) => tail.loss = None,
            Err(error) if error.kind() == ErrorKind::Corrupt && tail.number > 0 => {
                let was_replaced = tail.loss.as_ref().is_some_and(|loss| loss.is_final);
                tail.loss = Some(Loss {
                    reason: error.to_string().into(),
                    is_final: was_replaced || !tail.can_be_cleared(feed),
                });
            }
            Err(_) => {}
        }

        self.shards.lock().insert(shard, tail);
        result
    }

    /// Checks now that the logs still have the events up to `seen`. Returns `Corrupt` if they do not.
    pub(crate) async fn verify(&self, feed: &dyn DynFeed, seen: &Checkpoint) -> Result<()> {
        self.distrust();
        for position in seen.positions() {
            // A reactor reads ahead of its progress, and its last event must not be forgotten.
            let last = self
                .shards
                .lock()
                .get(&position.shard)
                .map_or(0, |tail| tail.number);
            self.read(feed, position.shard, last.max(position.number), 1)
                .await?;
        }
        Ok(())
    }

    /// The message of the `Corrupt` error, if some shard has lost events.
    pub(crate) fn loss(&self) -> Option<String> {
        let shards = self.shards.lock();
        let loss = shards.values().find_map(|tail| tail.loss.as_ref())?;
        Some(loss.reason.to_string())
    }

    /// Forgets the events after `seen`, and their loss. The reader has gone back to that checkpoint.
    pub(crate) fn rewind(&self, seen: &Checkpoint) {
        self.shards
            .lock()
            .retain(|shard, tail| tail.number <= seen.at(*shard));
    }

    /// Makes the next reads look for events with these short stamps at `seen`. There is one for each shard,
    /// or 0 if it is unknown.
    pub(crate) fn resume(&self, seen: &Checkpoint, stamps: &[u32]) {
        let mut shards = self.shards.lock();
        for (shard, &stamp) in (0..).zip(stamps) {
            let tail = shards.entry(shard).or_default();
            if stamp != 0 && stamp != tail.stamp {
                *tail = Tail {
                    number: seen.at(shard),
                    stamp,
                    ..Tail::default()
                };
            }
        }
    }

    /// Makes the next read of each shard look for its last event.
    pub(crate) fn distrust(&self) {
        for tail in self.shards.lock().values_mut() {
            tail.checked_at = None;
        }
    }
}

impl Tail {
    /// Reads a batch, and checks that it continues what was seen.
    async fn read(&mut self, feed: &dyn DynFeed, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        let batch = feed.read_shard(shard, after, limit).await?;

        // The check follows the read. In the other order, a restore could fall between the two.
        if self.needs_check(feed, &batch) {
            self.check(feed, shard).await?;
            self.checked_at = Some(Instant::now());
        }

        self.server = batch.server();
        if let Some(last) = batch.last() {
            self.remember(&last);
        }
        Ok(batch)
    }

    fn needs_check(&self, feed: &dyn DynFeed, batch: &Batch) -> bool {
        if self.number == 0 {
            return false;
        }
        // A read of an earlier event may be slow on other feeds, as on Kafka, so it needs a cause.
        if !feed.capability().stamps {
            return match self.event {
                Some(_) => self.loss.is_some(),
                None => self.stamp != 0,
            };
        }

        // Half of the interval, so that a reader that wakes after the interval does not skip every second
        // check.
        let is_due = self
            .checked_at
            .is_none_or(|at| at.elapsed() >= CHECK_INTERVAL / 2);
        is_due || !batch.is_empty() || self.loss.is_some() || batch.server() != self.server
    }

    /// Fails if the log lacks the last event that was seen.
    async fn check(&mut self, feed: &dyn DynFeed, shard: u32) -> Result<()> {
        // A copy, as on Kafka, may lack the event or its stamp without a loss: the event was deleted, it is
        // still being copied, or an earlier release has copied it.
        let may_lack_event = self.event.is_none() && !feed.capability().stamps;
        let batch = match feed.read_shard(shard, self.number - 1, 1).await {
            Err(error) if may_lack_event && error.kind() == ErrorKind::Corrupt => Batch::default(),
            read => read?,
        };

        let found = batch.get(0);
        if may_lack_event && found.is_none() {
            return Ok(());
        }
        if let Some(found) = found
            && (self.ends_with(&found) || may_lack_event && short_stamp(&found) == 0)
        {
            self.remember(&found);
            return Ok(());
        }

        let number = self.number;
        let text = match found {
            Some(_) => {
                format!(
                    "shard {shard} now has other events up to number {number} than the ones that this reader saw earlier"
                )
            }
            None => format!("shard {shard} no longer has event {number}, which this reader saw earlier"),
        };
        let text = format!("{text}: the server has lost events");

        self.loss = Some(Loss {
            reason: text.as_str().into(),
            is_final: true,
        });
        Err(Error::new(
            ErrorKind::Corrupt,
            feed.capability().backend,
            "read",
            text,
        ))
    }

    /// Returns whether a later check may withdraw a `Corrupt` error of the feed, which can also be a damaged
    /// reply. Where events have stamps, only a stamp is proof enough.
    fn can_be_cleared(&self, feed: &dyn DynFeed) -> bool {
        let stamp = self.event.as_ref().and_then(|seen| seen.fingerprint.stamp);
        !feed.capability().stamps || stamp.is_some_and(|stamp| stamp != 0)
    }

    /// Returns whether `event` agrees with all that is known of the last event.
    fn ends_with(&self, event: &Recorded<'_>) -> bool {
        match &self.event {
            Some(seen) => seen.matches(event),
            None => self.stamp == 0 || self.stamp == short_stamp(event),
        }
    }

    fn remember(&mut self, event: &Recorded<'_>) {
        self.number = event.position().number;
        self.stamp = short_stamp(event);
        self.event = Some(SeenEvent {
            stream: event.stream().into(),
            version: event.version(),
            fingerprint: Fingerprint::of(event),
        });
    }
}

impl SeenEvent {
    fn matches(&self, event: &Recorded<'_>) -> bool {
        *self.stream == *event.stream() && self.version == event.version() && self.fingerprint.matches(event)
    }
}
