//! Exact deduplication: each message is handled once, however often it is delivered.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

use backends::{Error, ErrorKind, Result};
use filters::{Bloom, Filter as _, Insert as _, Plan, rate::Observed};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::Mutex as AsyncMutex;

use crate::algorithm::progress::Progress;
#[doc(hidden)]
#[expect(deprecated, reason = "the names of release 0.1.0")]
pub use crate::{deprecated::Seen, inbox::InboxStore as Handled};

/// The id of a message, set by its publisher. It is the same each time the message is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// The publisher.
    pub publisher: u64,
    /// The number of the message, counted by the publisher without gaps from 0 or 1.
    pub sequence: u64,
}

/// An exact store of handled messages.
pub trait InboxStore: fmt::Debug + Send + Sync + 'static {
    /// Whether the message was handled. Cancel safe.
    ///
    /// # Errors
    ///
    /// If the store cannot be read.
    fn contains(&self, id: Id) -> impl Future<Output = Result<bool>> + Send;

    /// Refuses a message that [`insert`](Self::insert) would refuse for its id. [`Inbox::once`] calls this
    /// before the handler, so that such a message takes no effect. The default accepts every id.
    ///
    /// # Errors
    ///
    /// If the store cannot hold the id.
    fn validate_id(&self, id: Id) -> Result<()> {
        let _ = id;
        Ok(())
    }

    /// Notes that a message is handled. If this writes the effect of the message in the same transaction, no
    /// message takes effect twice, whenever the process ends.
    ///
    /// # Errors
    ///
    /// If the message cannot be stored.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have stored it.
    fn insert(&self, id: Id) -> impl Future<Output = Result<()>> + Send;

    /// Calls `visit` with every handled message, in the order of handling if it is known.
    ///
    /// # Errors
    ///
    /// If the store cannot be read.
    fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> impl Future<Output = Result<()>> + Send;
}

/// Handles each message once.
///
/// A Bloom filter precedes the exact store. If the filter does not know a message, it is new, and the store
/// is not asked. Otherwise the store decides, so a false positive costs a look-up and never a message.
///
/// ```
/// use streams::{Inbox, inbox::{Id, Sequences}};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> streams::Result<()> {
/// let inbox = Inbox::open(filters::Plan::for_rate(100_000, 0.01)?, Sequences::default()).await?;
/// let id = Id { publisher: 7, sequence: 1 };
/// assert_eq!(inbox.once(id, async { Ok("paid") }).await?, Some("paid"));
/// assert_eq!(inbox.once(id, async { Ok("paid") }).await?, None);
/// # Ok(())
/// # }
/// ```
pub struct Inbox<Store = Sequences> {
    store: Store,
    filter: Bloom,
    /// The hash of an id selects one of these locks. `once` holds it while it handles the message, so that a
    /// copy that arrives at the same time waits, and is then found to be repeated.
    locks: Box<[AsyncMutex<()>]>,
    fresh: AtomicU64,
    false_positives: AtomicU64,
    repeated: AtomicU64,
}

/// Counters of an [`Inbox`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct InboxStats {
    /// Messages that were new.
    pub fresh: u64,
    /// Repeated messages, which were not handled again.
    pub repeated: u64,
    /// How many of the new ones the filter took for known.
    pub filter: Observed,
}

const LOCK_COUNT: u64 = 256;

impl<Store: InboxStore> Inbox<Store> {
    /// Opens an inbox that knows the messages in `store`. Plan the filter for the expected number of
    /// messages: with more, it has more false positives.
    ///
    /// # Errors
    ///
    /// [`Overloaded`](backends::ErrorKind::Overloaded) if there is no memory for the filter; the errors of
    /// `store`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn open(plan: Plan, store: Store) -> Result<Self> {
        let filter = Bloom::new(plan)?;
        // The filter must know every handled message. Whether a hash was new to it does not matter.
        store.each(&mut |id| _ = filter.insert_hash(hash(id))).await?;

        Ok(Self {
            store,
            filter,
            locks: (0..LOCK_COUNT).map(|_| AsyncMutex::new(())).collect(),
            fresh: AtomicU64::new(0),
            false_positives: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
        })
    }

    /// Runs `handle` if the message is new, and then marks it as handled. Returns `None` for a repeated
    /// message.
    ///
    /// # Errors
    ///
    /// The errors of `handle` and of the store. After an error, the message counts as new.
    ///
    /// # Cancel safety
    ///
    /// That of `handle`: a dropped call may have run it without marking the message as handled.
    pub async fn once<T>(&self, id: Id, handle: impl Future<Output = Result<T>> + Send) -> Result<Option<T>> {
        let hash = hash(id);
        let _guard = self.locks[(hash % LOCK_COUNT) as usize].lock().await;

        if self.filter.contains_hash(hash) {
            if self.store.contains(id).await? {
                self.repeated.fetch_add(1, Ordering::Relaxed);
                return Ok(None);
            }
            self.false_positives.fetch_add(1, Ordering::Relaxed);
        }

        self.store.validate_id(id)?;
        let output = handle.await?;
        self.store.insert(id).await?;
        self.filter.insert_hash(hash);
        self.fresh.fetch_add(1, Ordering::Relaxed);
        Ok(Some(output))
    }

    /// The counters so far.
    #[must_use]
    pub fn stats(&self) -> InboxStats {
        let fresh = self.fresh.load(Ordering::Relaxed);
        let filter = Observed {
            positives: self.false_positives.load(Ordering::Relaxed),
            trials: fresh,
        };

        InboxStats {
            fresh,
            repeated: self.repeated.load(Ordering::Relaxed),
            filter,
        }
    }

    /// The false-positive rate that theory predicts for the filter in its current state.
    #[must_use]
    pub fn expected_rate(&self) -> f64 {
        self.filter.expected_rate()
    }

    /// The exact store.
    pub fn store(&self) -> &Store {
        &self.store
    }
}

backends::impl_debug!(<Store: fmt::Debug> Inbox { store });

/// Mixes the bits, because publishers and sequences are small numbers. The constant is the increment of
/// `SplitMix64`.
fn hash(Id { publisher, sequence }: Id) -> u64 {
    mix(mix(publisher.wrapping_add(0x9e37_79b9_7f4a_7c15)).wrapping_add(sequence))
}

/// The finalizer of `SplitMix64`.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// An exact store in memory. It has one bit for each sequence number of a publisher, and drops the bits below
/// the lowest number that is not handled.
#[derive(Debug)]
pub struct Sequences(Box<[Mutex<HashMap<u64, Progress>>]>);

const SHARDS: u64 = 64;
/// Largest gap in the sequence of a publisher. A message beyond it is refused.
const MAX_GAP: u64 = 1 << 26;

impl Default for Sequences {
    fn default() -> Self {
        Self((0..SHARDS).map(|_| Mutex::default()).collect())
    }
}

impl Sequences {
    fn shard(&self, publisher: u64) -> &Mutex<HashMap<u64, Progress>> {
        &self.0[(publisher % SHARDS) as usize]
    }
}

impl InboxStore for Sequences {
    async fn contains(&self, id: Id) -> Result<bool> {
        let shard = self.shard(id.publisher).lock();
        Ok(shard
            .get(&id.publisher)
            .is_some_and(|progress| progress.is_done(id.sequence)))
    }

    fn validate_id(&self, id: Id) -> Result<()> {
        // Most ids are too small for any gap, and need no lock.
        if id.sequence <= MAX_GAP {
            return Ok(());
        }

        let shard = self.shard(id.publisher).lock();
        let low_watermark = shard.get(&id.publisher).map_or(0, Progress::low_watermark);
        check_gap(id, low_watermark)
    }

    async fn insert(&self, id: Id) -> Result<()> {
        let mut shard = self.shard(id.publisher).lock();
        let progress = shard.entry(id.publisher).or_insert_with(|| Progress::new(0));
        check_gap(id, progress.low_watermark())?;

        progress.mark_done(id.sequence);
        Ok(())
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        for shard in &self.0 {
            for (&publisher, progress) in &*shard.lock() {
                for sequence in progress.done() {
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
        let text = format!("publisher {} skips more than {MAX_GAP} messages", id.publisher);
        return Err(Error::new(ErrorKind::Invalid, "memory", "insert", text));
    }
    Ok(())
}
