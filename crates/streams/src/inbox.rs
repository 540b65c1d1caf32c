//! Exact deduplication: each message is handled once, however often it is delivered.
//!
//! An [`Inbox`] *claims* a message in its store, runs the handler, and marks the message as handled. It renews
//! the claim meanwhile, so the inboxes of other processes wait for the result. The store forgets a message
//! after its *retention*, which has to be longer than the time in which a copy can still arrive.

use std::{
    convert::Infallible,
    fmt,
    hash::{BuildHasher as _, RandomState},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use backends::{Backoff, Error, HandlerResult, Result, Retry, lease::usable_until};
use filters::{Bloom, Filter as _, Insert as _, Plan, rate::Observed};
use tokio::time::Instant;

#[cfg(feature = "conformance")]
pub mod conformance;
mod locks;
mod memory;
mod open;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod sequences;
pub(crate) mod store;

use locks::Locks;
pub use memory::MemoryInbox;
pub use open::SharedInboxStore;
pub use sequences::Sequences;
pub use store::{Claim, InboxStore};

#[cfg(feature = "postgres")]
pub use self::postgres::PostgresInbox;
#[cfg(feature = "redis")]
pub use self::redis::RedisInbox;
#[doc(hidden)]
#[expect(deprecated, reason = "the names of release 0.1.0")]
pub use crate::{deprecated::Seen, inbox::InboxStore as Handled};

const DEFAULT_LEASE: Duration = Duration::from_secs(10);
const MIN_LEASE: Duration = Duration::from_millis(30);
/// A claim is renewed this often within its lease, so that one renewal may fail.
const RENEWALS_PER_LEASE: u32 = 3;
/// The pauses between requests while another inbox has the claim, or the store fails.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));

/// The id of a message, set by its publisher. It is the same each time the message is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// The publisher.
    pub publisher: u64,
    /// The number of the message, counted by the publisher without gaps from 0 or 1.
    pub sequence: u64,
}

/// Handles each message once, also if several processes get it at the same time.
///
/// ```
/// use std::time::Duration;
/// use streams::{Backend, Inbox, inbox::{Id, SharedInboxStore}};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> streams::Result<()> {
/// let backend = Backend::open("memory:").await?; // or "./data", "redis://10.0.0.1", "postgres://10.0.0.1"
/// let retention = Duration::from_secs(7 * 86_400);
/// let inbox = Inbox::new(SharedInboxStore::open(&backend, "billing", retention).await?);
///
/// let id = Id { publisher: 7, sequence: 1 };
/// assert_eq!(inbox.once(id, async { Ok("paid") }).await?, Some("paid"));
/// assert_eq!(inbox.once(id, async { Ok("paid") }).await?, None);
/// # Ok(())
/// # }
/// ```
///
/// The handler and the mark are two steps. The handler runs again if its process ends between them, or cannot
/// renew its claim for a whole [lease](Self::lease). `PostgresInbox::once_in` makes them one transaction.
pub struct Inbox<Store = Sequences> {
    store: Store,
    filter: Option<Bloom>,
    /// Whether this is the only writer of the store. Only then does the filter know every handled message.
    is_exclusive: bool,
    /// Identifies the claims of this inbox. Its own calls are kept apart by `locks`, so a call takes over the
    /// claim that a dropped one has left.
    owner: u64,
    lease: Duration,
    locks: Locks,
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

impl<Store: InboxStore> Inbox<Store> {
    /// An inbox that asks `store` about each message. Any number of inboxes can share a store.
    pub fn new(store: Store) -> Self {
        Self {
            store,
            filter: None,
            is_exclusive: false,
            // Each `RandomState` has different keys.
            owner: RandomState::new().hash_one(0),
            lease: DEFAULT_LEASE,
            locks: Locks::new(),
            fresh: AtomicU64::new(0),
            false_positives: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
        }
    }

    /// Opens an inbox that is the only writer of `store` while it exists. A message that anyone else stores
    /// meanwhile is handled again.
    ///
    /// Such an inbox needs no claims, and a Bloom filter of the stored messages saves the look-up of most new
    /// ones. Plan the filter for the messages until the next start: with more, it saves fewer look-ups.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Overloaded`](backends::ErrorKind::Overloaded) if there is no memory for the filter; the errors of
    /// `store`.
    pub async fn open_exclusive(plan: Plan, store: Store) -> Result<Self> {
        Ok(Self {
            is_exclusive: true,
            ..Self::open(plan, store).await?
        })
    }

    /// An inbox like that of [`new`](Self::new). Others may write to the store, so the filter only feeds
    /// [`stats`](Self::stats).
    #[doc(hidden)]
    pub async fn open(plan: Plan, store: Store) -> Result<Self> {
        let filter = Bloom::new(plan)?;
        // The filter must know every handled message. Whether a hash was new to it does not matter.
        store.each(&mut |id| _ = filter.insert_hash(hash(id))).await?;

        Ok(Self {
            filter: Some(filter),
            ..Self::new(store)
        })
    }

    /// Sets how long other inboxes wait for a message after this one has fallen silent: 10 s by default, and
    /// at least 30 ms. A handler may take longer.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease.clamp(MIN_LEASE, store::MAX_DURATION);
        self
    }

    /// Runs `handle` if the message is new, and then marks it as handled. Returns `None` for a repeated
    /// message. While the message is being handled elsewhere, this waits for the result. A store with claims
    /// needs a Tokio runtime with time, unless it is on disk.
    ///
    /// # Errors
    ///
    /// The errors of `handle` and of the store. After an error, the message counts as new.
    ///
    /// # Cancel safety
    ///
    /// That of `handle`: a dropped call may have run it without marking the message as handled. Other inboxes
    /// then wait for the end of the lease.
    pub async fn once<T>(&self, id: Id, handle: impl Future<Output = Result<T>> + Send) -> Result<Option<T>> {
        self.run(id, handle).await
    }

    /// Does what [`once`](Self::once) does, for a handler that returns a [`HandlerResult`].
    ///
    /// # Errors
    ///
    /// Those of `once`.
    ///
    /// # Cancel safety
    ///
    /// That of `once`.
    pub async fn process<T>(
        &self,
        id: Id,
        handle: impl Future<Output = HandlerResult<T>>,
    ) -> HandlerResult<Option<T>> {
        self.run(id, handle).await
    }

    /// Checks that the store works. Cancel safe.
    ///
    /// # Errors
    ///
    /// Those of [`InboxStore::health`].
    pub async fn health(&self) -> Result<()> {
        self.store.health().await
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

    /// The false-positive rate that theory predicts for the filter in its current state; 0 without a filter.
    #[must_use]
    pub fn expected_rate(&self) -> f64 {
        self.filter.as_ref().map_or(0.0, Bloom::expected_rate)
    }

    /// The exact store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    async fn run<T, E: From<Error>>(
        &self,
        id: Id,
        handle: impl Future<Output = Result<T, E>>,
    ) -> Result<Option<T>, E> {
        let hash = hash(id);
        let _lock = self.locks.lock(id, hash).await;

        let is_in_filter = self
            .filter
            .as_ref()
            .is_some_and(|filter| filter.contains_hash(hash));
        let claim = self.claim(id, is_in_filter).await?;
        if claim == Claim::Handled {
            self.repeated.fetch_add(1, Ordering::Relaxed);
            return Ok(None);
        }
        if is_in_filter {
            self.false_positives.fetch_add(1, Ordering::Relaxed);
        }

        let is_claimed = claim == Claim::Acquired;
        let handled = async {
            self.store.validate_id(id)?;
            if !is_claimed {
                return handle.await;
            }

            tokio::select! {
                biased;
                result = handle => result,
                never = self.keep_claim(id) => match never {},
            }
        };

        let output = match handled.await {
            Ok(output) => output,
            Err(error) => {
                if is_claimed {
                    // The error of the handler matters more. A claim that stays ends with its lease.
                    let _ = self.store.release(id, self.owner).await;
                }
                return Err(error);
            }
        };

        // A write that fails may have been stored, so the filter comes first.
        if let Some(filter) = &self.filter {
            filter.insert_hash(hash);
        }
        self.complete(id, is_claimed).await?;
        self.fresh.fetch_add(1, Ordering::Relaxed);
        Ok(Some(output))
    }

    /// Finds out whether the message is handled, and claims it otherwise. The result is never `Busy`.
    async fn claim(&self, id: Id, is_in_filter: bool) -> Result<Claim> {
        if self.is_exclusive {
            let is_handled = is_in_filter && self.store.contains(id).await?;
            return Ok(if is_handled {
                Claim::Handled
            } else {
                Claim::Unguarded
            });
        }

        let mut backoff = BACKOFF;
        let mut was_late = false;
        loop {
            let sent_at = Instant::now();
            match self.store.claim(id, self.owner, self.lease).await? {
                Claim::Busy => self.store.pause(backoff.pause()).await,
                // The claim has ended before its reply came, so another inbox may have the message. One more
                // request tells. With a store that is always slower than the lease, no further one would.
                Claim::Acquired if Instant::now() >= usable_until(sent_at, self.lease) && !was_late => {
                    was_late = true;
                }
                claim => return Ok(claim),
            }
        }
    }

    async fn keep_claim(&self, id: Id) -> Infallible {
        loop {
            self.store.pause(self.lease / RENEWALS_PER_LEASE).await;
            // A handler that has lost its claim goes on: to drop it would leave half of its effect.
            let _ = self.store.claim(id, self.owner, self.lease).await;
        }
    }

    /// Marks the message as handled. An error makes the handler run again, so a store with claims is tried for
    /// as long as a lease lasts.
    async fn complete(&self, id: Id, is_claimed: bool) -> Result<()> {
        if !is_claimed {
            return self.store.complete(id).await;
        }

        let began_at = Instant::now();
        // Tokio's clock may stand still in a test, while the store pauses by another one.
        let mut paused = Duration::ZERO;
        let mut backoff = BACKOFF;
        loop {
            match self.store.complete(id).await {
                Err(error)
                    if error.retry() != Retry::Never && began_at.elapsed().max(paused) < self.lease =>
                {
                    let pause = backoff.pause();
                    paused += pause;
                    self.store.pause(pause).await;
                }
                result => return result,
            }
        }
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
