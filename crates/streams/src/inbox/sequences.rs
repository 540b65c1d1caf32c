//! A compact store in memory, for messages that are numbered without gaps.

use backends::{Error, ErrorKind, Result};
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::{Id, InboxStore};
use crate::algorithm::progress::Progress;

/// An in-memory store for an [`Inbox`](super::Inbox). Use it if you have a fixed set of publishers, and their
/// sequence numbers have no gaps.
///
/// For each publisher, it stores the lowest sequence number that has not been handled, and one bit for each number
/// above that. Its size therefore depends on the number of publishers rather than messages, and it never forgets a
/// message. If publishers come and go, or their sequence numbers have gaps, use a
/// [`MemoryInbox`](super::MemoryInbox).
#[derive(Debug)]
pub struct Sequences(Box<[Mutex<HashMap<u64, Publisher>>]>);

/// The handled messages of one publisher.
#[derive(Debug)]
struct Publisher {
    /// Many publishers count from 1. In `progress`, their number 0 would keep all later bits.
    has_zero: bool,
    /// The numbers from 1.
    progress: Progress,
}

const SHARDS: u64 = 64;
/// Largest gap in the sequence of a publisher. A message beyond it is refused.
const MAX_GAP: u64 = 1 << 26;

impl Default for Sequences {
    fn default() -> Self {
        Self((0..SHARDS).map(|_| Mutex::default()).collect())
    }
}

impl Sequences {
    fn shard(&self, publisher: u64) -> &Mutex<HashMap<u64, Publisher>> {
        &self.0[(publisher % SHARDS) as usize]
    }
}

impl Publisher {
    fn new() -> Self {
        Self {
            has_zero: false,
            progress: Progress::new(1),
        }
    }

    fn contains(&self, sequence: u64) -> bool {
        if sequence == 0 {
            self.has_zero
        } else {
            self.progress.is_done(sequence)
        }
    }
}

impl InboxStore for Sequences {
    async fn contains(&self, id: Id) -> Result<bool> {
        let shard = self.shard(id.publisher).lock();
        Ok(shard
            .get(&id.publisher)
            .is_some_and(|publisher| publisher.contains(id.sequence)))
    }

    fn validate_id(&self, id: Id) -> Result<()> {
        // Most ids are too small for any gap, and need no lock.
        if id.sequence <= MAX_GAP {
            return Ok(());
        }

        let shard = self.shard(id.publisher).lock();
        let low_watermark = shard
            .get(&id.publisher)
            .map_or(1, |publisher| publisher.progress.low_watermark());
        check_gap(id, low_watermark)
    }

    async fn insert(&self, id: Id) -> Result<()> {
        let mut shard = self.shard(id.publisher).lock();
        let publisher = shard.entry(id.publisher).or_insert_with(Publisher::new);
        check_gap(id, publisher.progress.low_watermark())?;

        publisher.has_zero |= id.sequence == 0;
        publisher.progress.mark_done(id.sequence);
        Ok(())
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        for shard in &self.0 {
            for (&publisher, handled) in &*shard.lock() {
                for sequence in handled
                    .progress
                    .done()
                    .filter(|&sequence| handled.contains(sequence))
                {
                    visit(Id { publisher, sequence });
                }
            }
        }

        Ok(())
    }
}

/// Refuses an id that is more than `MAX_GAP` above `low_watermark`, the lowest number that is not handled.
/// Each number in between takes a bit, so this bounds the memory.
fn check_gap(id: Id, low_watermark: u64) -> Result<()> {
    if id.sequence.saturating_sub(low_watermark) > MAX_GAP {
        let text = format!(
            "cannot accept the message: the sequence numbers of publisher {} have a gap of more than {MAX_GAP} messages",
            id.publisher
        );
        return Err(Error::new(ErrorKind::Invalid, "memory", "insert", text));
    }
    Ok(())
}
