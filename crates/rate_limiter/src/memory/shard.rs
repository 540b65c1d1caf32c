//! A shard of the in-memory store: adding keys, evicting them, and states that need a lock.
//!
//! A key is identified by its tag, which is its hash. If its state can be packed into a 64-bit word, it is in
//! the shard's ring, an open-addressing table that other threads use without the lock. Otherwise it is in an
//! ordinary table. A key expires at `fresh_at`, when its quota is full again; only then may it be evicted.

use hashbrown::HashTable;

use super::{
    change::Change,
    slots::{FreeSlot, Ring, Slots, Tag},
};
use crate::{
    Rule, State, Stats,
    sync::{AtomicU64, Mutex, Ordering},
};

/// A shard with this many keys is rebuilt in about 20 us, which is the longest pause of a request.
const MAX_KEYS_PER_SHARD: usize = 1_792;
/// With fewer keys per shard, the random distribution would fill one shard long before the others.
const MIN_KEYS_PER_SHARD: usize = 1_024;
/// More shards do not reduce contention any further.
const ENOUGH_SHARDS: usize = 256;

/// The number of shards for `max_keys`, which is a power of two.
pub(super) fn count_for(max_keys: usize) -> usize {
    // Many shards reduce contention between cores, and small shards keep the pauses of rebuilds short.
    let for_cores = (max_keys / MIN_KEYS_PER_SHARD).clamp(1, ENOUGH_SHARDS);
    let for_pauses = max_keys.div_ceil(MAX_KEYS_PER_SHARD).next_power_of_two();
    // `for_cores` is rounded down to a power of two.
    for_pauses.max((for_cores + 1).next_power_of_two() / 2)
}

/// The part of a shard that needs its lock: new keys, and states that do not fit in a word.
///
/// A key is either in the ring of the shard or in `unpacked`.
pub(super) struct Shard<S> {
    unpacked: HashTable<(Tag, S)>,
    /// Keys in the ring.
    in_ring: usize,
    /// Slots of the ring that are not empty: keys, and the tombstones of removed ones.
    filled: usize,
    /// The time of the last attempt to add a key, in microseconds.
    latest: u64,
    crowded_out: u64,
    evicted: u64,
}

/// The error if all slots hold keys in use.
pub(super) struct ShardFull;

/// The time of a request, and the rule that applies to it.
struct RuleAt<'a, R> {
    rule: &'a R,
    /// Microseconds.
    now: u64,
}

/// The keys that a rebuilt ring keeps.
enum Keep<'a, R> {
    /// All keys, including those with a full quota, because their slots are not needed and they may be used
    /// again.
    All,
    /// Only the keys that have not expired at this time.
    InUse(&'a RuleAt<'a, R>),
}

/// The parts of the store that a shard needs.
pub(super) struct Context<'a> {
    pub(super) slots: &'a Slots,
    pub(super) shard: usize,
    /// The maximum number of keys in the shard.
    pub(super) shard_capacity: usize,
    /// Until this time in microseconds, a rebuild would free nothing.
    pub(super) next_expiry: &'a AtomicU64,
    /// Buffer for keys that are moved.
    pub(super) rebuild_buffer: &'a Mutex<Vec<(Tag, u64)>>,
}

impl Context<'_> {
    fn ring(&self) -> Ring<'_> {
        self.slots.ring(self.shard)
    }

    /// Notes that a key expires at the time `at`.
    fn lower_next_expiry(&self, at: u64) {
        // Read first, because it rarely changes.
        if at < self.next_expiry.load(Ordering::Relaxed) {
            self.next_expiry.fetch_min(at, Ordering::Relaxed);
        }
    }
}

impl<S: State> Shard<S> {
    pub(super) const fn new() -> Self {
        Self {
            unpacked: HashTable::new(),
            in_ring: 0,
            filled: 0,
            latest: 0,
            crowded_out: 0,
            evicted: 0,
        }
    }

    pub(super) fn stats(&self) -> Stats {
        Stats {
            crowded_out: self.crowded_out,
            evicted: self.evicted,
            keys: self.keys(),
        }
    }

    /// The time of the last attempt to add a key, in microseconds.
    pub(super) const fn latest(&self) -> u64 {
        self.latest
    }

    fn keys(&self) -> usize {
        self.in_ring + self.unpacked.len()
    }

    /// Changes the state of `tag`, wherever it is. A new key is added unless its quota is full afterwards.
    pub(super) fn change<R: Rule<State = S>, T: Change<R>>(
        &mut self,
        context: &Context<'_>,
        tag: Tag,
        change: &T,
    ) -> Result<T::Result, ShardFull> {
        let ring = context.ring();
        if let Some(slot) = ring.find(tag) {
            if let Some(changed) = slot.change(tag, change, None) {
                if changed.expires_sooner {
                    // The new expiry is not known here, so use the earliest possible one.
                    context.lower_next_expiry(0);
                }
                return Ok(changed.result);
            }

            // The state no longer fits in a word.
            let mut state = S::unpack(ring.remove(slot));
            self.in_ring -= 1;

            // Until now, the state could be changed without the lock.
            let result = change.apply(&mut state, change.read_clock());
            self.put_unpacked(context, tag, state);
            return Ok(result);
        }

        // From here on, all changes need the lock, so none can come first with a later reading.
        let now = change.read_clock();
        if let Some((_, state)) = self.unpacked.find_mut(tag.hash(), |(other, _)| *other == tag) {
            let result = change.apply(state, now);
            context.lower_next_expiry(state.fresh_at());
            return Ok(result);
        }

        let mut state = S::default();
        let result = change.apply(&mut state, now);

        if state.fresh_at() <= now {
            return Ok(result);
        }

        let at = RuleAt {
            rule: change.rule(),
            now,
        };

        let is_inserted = match state.pack() {
            Some(word) => self.insert(context, &at, tag, word),
            None => self.insert_unpacked(context, &at, tag, state),
        };

        self.latest = now;

        if is_inserted {
            Ok(result)
        } else {
            self.crowded_out += 1;
            Err(ShardFull)
        }
    }

    /// Adds a key that is not there, and returns whether that was possible.
    fn insert<R: Rule<State = S>>(
        &mut self,
        context: &Context<'_>,
        at: &RuleAt<'_, R>,
        tag: Tag,
        word: u64,
    ) -> bool {
        // The shard may have more keys, but its ring is too full. A rebuild drops the tombstones, and grows
        // it.
        if self.keys() < context.shard_capacity && !context.ring().has_capacity(self.filled) {
            self.rebuild(context, &Keep::All::<R>);
        }

        if !self.put(context, at.now, tag, word) {
            self.evict_expired(context, at);
            return self.put(context, at.now, tag, word);
        }
        true
    }

    /// Puts a key into the ring, and returns whether that was possible. In a full shard, it can only replace
    /// an expired key on its probe sequence.
    fn put(&mut self, context: &Context<'_>, now: u64, tag: Tag, word: u64) -> bool {
        let ring = context.ring();
        let has_capacity = self.keys() < context.shard_capacity;
        let slot = match ring.find_free::<S>(tag, if has_capacity { None } else { Some(now) }) {
            FreeSlot::Evicted(slot) => {
                self.evicted += 1;
                slot
            }
            FreeSlot::Tombstone(slot) if has_capacity => {
                self.in_ring += 1;
                slot
            }
            FreeSlot::Empty(slot) if has_capacity => {
                self.in_ring += 1;
                self.filled += 1;
                slot
            }
            _ => return false,
        };

        ring.put(slot, tag, word);
        context.lower_next_expiry(S::unpack(word).fresh_at());
        true
    }

    /// Adds a key whose state does not fit in a word, and returns whether that was possible.
    fn insert_unpacked<R: Rule<State = S>>(
        &mut self,
        context: &Context<'_>,
        at: &RuleAt<'_, R>,
        tag: Tag,
        state: S,
    ) -> bool {
        if self.keys() >= context.shard_capacity {
            self.evict_expired(context, at);
        }

        let has_capacity = self.keys() < context.shard_capacity;
        if has_capacity {
            self.put_unpacked(context, tag, state);
        }
        has_capacity
    }

    fn put_unpacked(&mut self, context: &Context<'_>, tag: Tag, state: S) {
        context.lower_next_expiry(state.fresh_at());

        if self.unpacked.len() == self.unpacked.capacity() {
            // By itself, a table full of removed entries would double beyond its limit.
            let mut larger =
                HashTable::with_capacity((2 * self.unpacked.len()).clamp(4, context.shard_capacity.max(4)));
            for entry in self.unpacked.drain() {
                larger.insert_unique(entry.0.hash(), entry, |(tag, _)| tag.hash());
            }
            self.unpacked = larger;
        }

        self.unpacked
            .insert_unique(tag.hash(), (tag, state), |(tag, _)| tag.hash());
    }

    /// Evicts keys whose quota is full again.
    fn evict_expired<R: Rule<State = S>>(&mut self, context: &Context<'_>, at: &RuleAt<'_, R>) {
        if at.now >= context.next_expiry.load(Ordering::Relaxed) || self.was_set_back(at.now) {
            self.rebuild(context, &Keep::InUse(at));
        }
    }

    /// Whether the clock was set back since the last new key.
    const fn was_set_back(&self, now: u64) -> bool {
        /// One second. The readings of concurrent threads differ by less.
        const SET_BACK: u64 = 1_000_000;
        self.latest > now.saturating_add(SET_BACK)
    }

    /// Moves the keys that are kept to a ring of sufficient size.
    fn rebuild<R: Rule<State = S>>(&mut self, context: &Context<'_>, keep: &Keep<'_, R>) {
        let before = self.keys();
        let is_set_back = matches!(keep, Keep::InUse(at) if self.was_set_back(at.now));

        let mut earliest_expiry = u64::MAX;

        // Decides whether a key is kept, and finds the earliest expiry among those that are.
        let mut stays = |state: &mut S| {
            let stays = match keep {
                Keep::All => true,
                &Keep::InUse(&RuleAt { rule, now }) => {
                    if is_set_back {
                        rule.mend(state, now);
                    }
                    state.fresh_at() > now
                }
            };

            if stays {
                earliest_expiry = earliest_expiry.min(state.fresh_at());
            }
            stays
        };

        self.unpacked.retain(|(_, state)| stays(state));
        let mut rebuild_buffer = context.rebuild_buffer.lock();
        rebuild_buffer.clear();

        context.slots.clear(context.shard, &mut rebuild_buffer, |word| {
            let mut state = S::unpack(word);
            // A corrected state needs no more bits than before.
            stays(&mut state).then(|| state.pack().unwrap_or(word))
        });

        self.in_ring = rebuild_buffer.len();
        self.filled = rebuild_buffer.len();
        self.evicted += (before - self.keys()) as u64;

        // Store this before the keys are visible again. From then on, other threads may lower it.
        context.next_expiry.store(earliest_expiry, Ordering::Relaxed);
        context.slots.fill(context.shard, &rebuild_buffer);
    }
}
