//! Copies in memory in front of a shared store.
//!
//! The copies form a second cache, whose source is the shared store. They follow the same
//! [rule](crate::slot): the lease of a copy is taken before the shared store is queried, and an invalidation
//! that arrives in the meantime revokes it. The invalidations of other processes arrive over a link. Without
//! the link, any copy may be stale, so all copies are dropped and none is used.

use std::{
    borrow::Borrow,
    fmt,
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::Result;
use clock::{Clock, CoarseClock};
use tokio::{runtime::Handle, task::JoinHandle};

use crate::{
    Ack, Acks, Announce, Announcement, Announcements, Capability, Entry, Fill, Filled, Floor, Key, Leased,
    Memory, MemoryStats, Store, Token, Wish, rng::SeededRng,
};

/// A store that keeps copies of a shared store's entries in memory.
pub struct Tiered<K: Key, V: Clone + Send + Sync + 'static, T, C: Clock = CoarseClock> {
    copies: Arc<LocalCopies<K, V, C>>,
    shared: T,
    /// The maximum age of a copy.
    ttl: Duration,
    rng: SeededRng,
    follower: JoinHandle<()>,
}

pub(crate) struct LocalCopies<K, V, C = CoarseClock> {
    memory: Memory<K, LocalCopy<V>, C>,
    linked: AtomicBool,
    lost: AtomicU64,
}

/// A copy of an entry. It also has the `fresh_until` that identifies the content in the shared store.
#[derive(Clone, Debug)]
struct LocalCopy<V> {
    value: Option<V>,
    fresh_until: u64,
}

/// How long the floor of an invalidated copy lasts. Reads of the shared store that began before the
/// invalidation have finished by then.
const FLOOR: Duration = Duration::from_secs(3);
/// How long the shared store may take to answer.
const LEASE: Duration = Duration::from_secs(3);

impl<K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V> + Announce<K>> Tiered<K, V, T> {
    /// Keeps up to `capacity` copies of the entries in `shared`, each for at most `ttl`. If an announcement
    /// is lost without being noticed, a copy may be stale for that time. Needs a Tokio runtime.
    ///
    /// # Errors
    ///
    /// `Config` for a capacity of zero, `Closed`, and an error if `shared` cannot announce invalidations.
    pub fn new(shared: T, capacity: usize, ttl: Duration) -> Result<Self> {
        Self::with(Memory::builder().capacity(capacity).build()?, shared, ttl)
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V> + Announce<K>, C: Clock> Tiered<K, V, T, C> {
    fn with(memory: Memory<K, LocalCopy<V>, C>, shared: T, ttl: Duration) -> Result<Self> {
        let announcements = shared.listen()?;
        let copies = Arc::new(LocalCopies {
            memory,
            linked: AtomicBool::new(false),
            lost: AtomicU64::new(0),
        });

        let runtime = Handle::try_current().map_err(|error| {
            let message = "keeping copies needs a Tokio runtime";
            crate::Error::new(crate::ErrorKind::Config, "tiered", "build", message).with_source(error)
        })?;
        let follower = runtime.spawn(follow(Arc::clone(&copies), announcements));

        Ok(Self {
            copies,
            shared,
            ttl,
            rng: SeededRng::new(),
            follower,
        })
    }

    /// Returns the counters of the copies.
    pub fn stats(&self) -> MemoryStats {
        self.copies.memory.stats()
    }

    /// Returns whether copies are used, which requires a link to the other processes.
    pub fn is_linked(&self) -> bool {
        self.copies.linked.load(Ordering::Acquire)
    }

    /// Returns how often the link was lost, and with it all copies.
    pub fn links_lost(&self) -> u64 {
        self.copies.lost.load(Ordering::Relaxed)
    }

    /// Returns the shared store.
    pub fn shared(&self) -> &T {
        &self.shared
    }

    /// Returns the copies, for reads that need no future.
    #[cfg(feature = "redis")]
    pub(crate) fn copies(&self) -> Arc<LocalCopies<K, V, C>> {
        Arc::clone(&self.copies)
    }

    /// Requests the lease of a copy.
    fn lease_copy(&self, key: &K) -> Option<Token> {
        let wish = Wish {
            token: self.rng.token(),
            ttl: LEASE,
            seen: None,
        };
        self.copies.lease(key, wish).then_some(wish.token)
    }

    /// Ends the lease of a copy, and stores the copy if the shared store had an entry.
    fn copy(&self, key: &K, token: Option<Token>, found: &Result<Option<Entry<V>>>) {
        match (found, token) {
            (Ok(Some(entry)), Some(token)) => self.keep(key, token, entry),
            (_, Some(token)) => self.copies.memory.release_now(key, token),
            (_, None) => {}
        }
    }

    /// Stores a copy of `entry`, which was read under the lease of `token`.
    fn keep(&self, key: &K, token: Token, entry: &Entry<V>) {
        let fresh = Duration::from_millis(u64::try_from(entry.fresh_ms).unwrap_or_default());
        let keep = self.ttl.min(Duration::from_millis(entry.expires_ms));
        let copy = LocalCopy {
            value: entry.value.clone(),
            fresh_until: entry.fresh_until,
        };
        let load_time = Duration::from_millis(entry.load_ms.into());

        let fill = Fill {
            value: Some(copy),
            version: entry.version,
            fresh,
            keep,
            load_time,
        };
        self.copies.memory.fill_now(key, token, fill);
    }
}

/// Returns the entry that the copy represents.
fn entry<V>(copy: Entry<LocalCopy<V>>) -> Option<Entry<V>> {
    let LocalCopy { value, fresh_until } = copy.value?;
    let Entry {
        version,
        fresh_ms,
        expires_ms,
        load_ms,
        ..
    } = copy;

    Some(Entry {
        value,
        version,
        fresh_ms,
        expires_ms,
        fresh_until,
        load_ms,
    })
}

/// Applies the announced invalidations to the copies.
async fn follow<K: Key, V: Clone + Send + Sync + 'static, C: Clock>(
    copies: Arc<LocalCopies<K, V, C>>,
    mut announcements: Box<dyn Announcements<K>>,
) {
    let guard = FollowGuard(copies);
    let copies = &guard.0;

    while let Some(announcement) = announcements.next().await {
        match announcement {
            Announcement::Invalidated { key, floor } => copies.memory.invalidate_now(&key, floor, FLOOR),
            Announcement::Linked => {
                // A running read may have begun before the link was established.
                copies.clear();
                copies.linked.store(true, Ordering::Release);
            }
            Announcement::Lost => copies.lose(),
        }
    }
}

/// Stops the use of copies when the task that follows the announcements ends for any reason.
struct FollowGuard<K: Key, V: Clone + Send + Sync + 'static, C: Clock>(Arc<LocalCopies<K, V, C>>);

impl<K: Key, V: Clone + Send + Sync + 'static, C: Clock> Drop for FollowGuard<K, V, C> {
    fn drop(&mut self) {
        self.0.lose();
    }
}

impl<K: Clone + Eq + Hash, V: Clone, C: Clock> LocalCopies<K, V, C> {
    /// Returns the value of the copy of `key`, if it may be used.
    #[cfg(feature = "redis")]
    #[inline]
    pub(crate) fn value<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?.value?.value
    }

    /// Drops all copies.
    pub(crate) fn clear(&self) {
        self.memory.clear();
    }

    fn lose(&self) {
        if self.linked.swap(false, Ordering::AcqRel) {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        self.memory.clear();
    }

    fn lease(&self, key: &K, wish: Wish) -> bool {
        self.linked.load(Ordering::Acquire) && matches!(self.memory.lease_now(key, wish), Leased::Granted)
    }

    fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<Entry<LocalCopy<V>>>
    where
        K: Borrow<Q>,
    {
        if self.linked.load(Ordering::Acquire) {
            self.memory.get_now(key)
        } else {
            None
        }
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V> + Announce<K>, C: Clock> Store<K, V>
    for Tiered<K, V, T, C>
{
    fn capability(&self) -> Capability {
        Capability {
            backend: "tiered",
            ..self.shared.capability()
        }
    }

    async fn get(&self, key: &K) -> Result<Option<Entry<V>>> {
        if let Some(copy) = self.copies.get(key) {
            return Ok(entry(copy));
        }

        // Take the lease before the query, so that a later invalidation prevents the answer from being
        // copied.
        let token = self.lease_copy(key);
        let found = self.shared.get(key).await;
        self.copy(key, token, &found);
        found
    }

    async fn get_many(&self, keys: &[K]) -> Vec<Result<Option<Entry<V>>>> {
        let mut found: Vec<_> = keys
            .iter()
            .map(|key| Ok(self.copies.get(key).and_then(entry)))
            .collect();
        let missing = |found: &Result<Option<Entry<V>>>| matches!(found, Ok(None));

        let places: Vec<usize> = (0..keys.len()).filter(|place| missing(&found[*place])).collect();
        if places.is_empty() {
            return found;
        }

        let wanted: Vec<K> = places.iter().map(|place| keys[*place].clone()).collect();
        let tokens: Vec<_> = wanted.iter().map(|key| self.lease_copy(key)).collect();

        let shared = self.shared.get_many(&wanted).await;
        for (((place, key), token), answer) in places.into_iter().zip(&wanted).zip(tokens).zip(shared) {
            self.copy(key, token, &answer);
            found[place] = answer;
        }

        found
    }

    async fn lease(&self, key: &K, wish: Wish) -> Result<Leased<Entry<V>>> {
        let leased = self.shared.lease(key, wish).await?;
        if let Leased::Filled(_) = leased {
            // The entry is newer than the copy.
            self.copies.memory.remove_now(key);
        }
        Ok(leased)
    }

    async fn fill(&self, key: &K, token: Token, fill: Fill<V>) -> Result<Filled> {
        let filled = self.shared.fill(key, token, fill).await;
        // The next reader creates the copy, under a lease of its own.
        self.copies.memory.remove_now(key);
        filled
    }

    async fn renew(&self, key: &K, token: Token, ttl: Duration) -> Result<bool> {
        self.shared.renew(key, token, ttl).await
    }

    fn unnamed(&self) -> Option<String> {
        self.shared.unnamed()
    }

    fn place(&self) -> Option<String> {
        self.shared.place()
    }

    async fn release(&self, key: &K, token: Token) -> Result<()> {
        self.shared.release(key, token).await
    }

    async fn invalidate(&self, key: &K, floor: Floor, keep: Duration, ack: Ack) -> Result<Acks> {
        let acks = self.shared.invalidate(key, floor, keep, ack).await;
        // Invalidate the copy after the shared store; otherwise a read in between would copy the old entry
        // again. Do this even if the shared store has failed.
        self.copies.memory.invalidate_now(key, floor, FLOOR);
        acks
    }

    async fn put(&self, key: &K, fill: Fill<V>) -> Result<()> {
        let put = self.shared.put(key, fill).await;
        self.copies.memory.remove_now(key);
        put
    }

    async fn remove(&self, key: &K) -> Result<()> {
        let removed = self.shared.remove(key).await;
        self.copies.memory.remove_now(key);
        removed
    }

    async fn health(&self) -> Result<()> {
        self.shared.health().await
    }

    async fn close(&self) -> Result<()> {
        self.follower.abort();
        self.copies.lose();
        self.shared.close().await
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T, C: Clock> Drop for Tiered<K, V, T, C> {
    fn drop(&mut self) {
        self.follower.abort();
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: fmt::Debug, C: Clock> fmt::Debug for Tiered<K, V, T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tiered")
            .field("shared", &self.shared)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}
