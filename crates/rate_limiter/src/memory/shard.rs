//! A shard of the in-memory store: adding keys, evicting them, and states that need a lock.
//!
//! A key is identified by its hash. If its state can be packed into a 64-bit word, it is in
//! the shard's ring, an open-addressing table that other threads use without the lock. Otherwise it is in an
//! ordinary table. A key expires at `expires_at`, when its quota is full again; only then may it be evicted.

use hashbrown::HashTable;

use super::{
    change::Change,
    slots::{ClockReading, FreeSlot, KeyHash, Ring, Slots},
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
/// The smallest table of unpacked states.
const MIN_TABLE_CAPACITY: usize = 4;

/// The number of shards for `max_keys`, which is a power of two.
pub(super) fn shard_count(max_keys: usize) -> usize {
    // Many shards reduce contention between cores, and small shards keep the pauses of rebuilds short.
    let for_cores = (max_keys / MIN_KEYS_PER_SHARD).clamp(1, ENOUGH_SHARDS);
    let for_pauses = max_keys.div_ceil(MAX_KEYS_PER_SHARD).next_power_of_two();
    let for_cores_rounded_down = 1 << for_cores.ilog2();
    for_pauses.max(for_cores_rounded_down)
}

/// The part of a shard that needs its lock: new keys, and states that do not fit in a word.
///
/// A key is either in the ring of the shard or in `unpacked`.
pub(super) struct Shard<S> {
    unpacked: HashTable<(KeyHash, S)>,
    keys_in_ring: usize,
    /// Slots of the ring that are not empty: keys, and the tombstones of removed ones.
    used_slots: usize,
    /// The time of the last attempt to add a key, in microseconds.
    last_insert_at: u64,
    /// The number of new keys that were refused because all slots held keys in use.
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
    pub(super) rebuild_buffer: &'a Mutex<Vec<(KeyHash, u64)>>,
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
            keys_in_ring: 0,
            used_slots: 0,
            last_insert_at: 0,
            crowded_out: 0,
            evicted: 0,
        }
    }

    pub(super) fn stats(&self) -> Stats {
        Stats {
            crowded_out: self.crowded_out,
            evicted: self.evicted,
            keys: self.key_count(),
        }
    }

    /// The time of the last attempt to add a key, in microseconds.
    pub(super) const fn last_insert_at(&self) -> u64 {
        self.last_insert_at
    }

    fn key_count(&self) -> usize {
        self.keys_in_ring + self.unpacked.len()
    }

    /// Changes the state of `hash`, wherever it is.
    pub(super) fn change<R: Rule<State = S>, T: Change<R>>(
        &mut self,
        context: &Context<'_>,
        hash: KeyHash,
        change: &T,
    ) -> Result<T::Result, ShardFull> {
        let ring = context.ring();
        if let Some(slot) = ring.find(hash) {
            // Other threads change this slot without the lock, so the clock is read after the state is
            // loaded.
            if let Some(changed) = slot.change(hash, change, ClockReading::AfterLoad) {
                if changed.expires_sooner {
                    // The new expiry is not known here. Zero makes the next eviction rebuild the shard, which
                    // finds it.
                    context.lower_next_expiry(0);
                }
                return Ok(changed.result);
            }

            // `slot.change` returned `None`: the new state does not fit in a word. So the key moves to
            // `unpacked`.
            let mut state = S::unpack(ring.remove(slot));
            self.keys_in_ring -= 1;

            // The clock is read only now. Until the removal, other threads could change the state with later
            // readings.
            let result = change.apply(&mut state, change.read_clock());
            self.put_unpacked(context, hash, state);
            return Ok(result);
        }

        // The key is not in the ring, so every change to it needs the lock that this thread holds. No other
        // change can therefore come first with a later reading of the clock.
        let now = change.read_clock();
        if let Some((_, state)) = self.unpacked.find_mut(hash.get(), |(other, _)| *other == hash) {
            let result = change.apply(state, now);
            context.lower_next_expiry(state.expires_at());
            return Ok(result);
        }

        self.change_new_key(context, hash, change, now)
    }

    /// Applies `change` to a full quota, and adds the key unless its quota is still full.
    #[inline]
    fn change_new_key<R: Rule<State = S>, T: Change<R>>(
        &mut self,
        context: &Context<'_>,
        hash: KeyHash,
        change: &T,
        now: u64,
    ) -> Result<T::Result, ShardFull> {
        let mut state = S::default();
        let result = change.apply(&mut state, now);

        // A key with its full quota is the same as an unknown key, and needs no slot.
        if state.expires_at() <= now {
            return Ok(result);
        }

        let request = RuleAt {
            rule: change.rule(),
            now,
        };

        let is_inserted = match state.pack() {
            Some(word) => self.insert_packed(context, &request, hash, word),
            None => self.insert_unpacked(context, &request, hash, state),
        };

        self.last_insert_at = now;

        if is_inserted {
            Ok(result)
        } else {
            self.crowded_out += 1;
            Err(ShardFull)
        }
    }

    /// Adds a key that is not there, and returns whether that was possible.
    fn insert_packed<R: Rule<State = S>>(
        &mut self,
        context: &Context<'_>,
        request: &RuleAt<'_, R>,
        hash: KeyHash,
        word: u64,
    ) -> bool {
        // The shard has room for more keys, but its ring is too full. A rebuild drops the tombstones, and
        // grows the ring if necessary.
        if self.key_count() < context.shard_capacity && !context.ring().has_capacity(self.used_slots) {
            self.rebuild(context, &Keep::All::<R>);
        }

        if self.try_put_in_ring(context, request.now, hash, word) {
            return true;
        }

        self.evict_expired(context, request);
        self.try_put_in_ring(context, request.now, hash, word)
    }

    /// Puts a key into the ring, and returns whether that was possible. In a full shard, it can only replace
    /// an expired key on its probe sequence.
    fn try_put_in_ring(&mut self, context: &Context<'_>, now: u64, hash: KeyHash, word: u64) -> bool {
        let ring = context.ring();
        let has_capacity = self.key_count() < context.shard_capacity;
        // Only a full shard lets the search take the slot of a key that has expired by now.
        let evict_at = if has_capacity { None } else { Some(now) };

        let slot = match ring.find_free::<S>(hash, evict_at) {
            FreeSlot::Evicted(slot) => {
                self.evicted += 1;
                slot
            }
            FreeSlot::Tombstone(slot) if has_capacity => {
                self.keys_in_ring += 1;
                slot
            }
            FreeSlot::Empty(slot) if has_capacity => {
                self.keys_in_ring += 1;
                self.used_slots += 1;
                slot
            }
            // No slot was found, or the shard is full and the slot would add a key.
            _ => return false,
        };

        ring.put(slot, hash, word);
        context.lower_next_expiry(S::unpack(word).expires_at());
        true
    }

    /// Adds a key whose state does not fit in a word, and returns whether that was possible.
    fn insert_unpacked<R: Rule<State = S>>(
        &mut self,
        context: &Context<'_>,
        request: &RuleAt<'_, R>,
        hash: KeyHash,
        state: S,
    ) -> bool {
        if self.key_count() >= context.shard_capacity {
            self.evict_expired(context, request);
        }

        let has_capacity = self.key_count() < context.shard_capacity;
        if has_capacity {
            self.put_unpacked(context, hash, state);
        }
        has_capacity
    }

    fn put_unpacked(&mut self, context: &Context<'_>, hash: KeyHash, state: S) {
        context.lower_next_expiry(state.expires_at());

        if self.unpacked.len() == self.unpacked.capacity() {
            // Grow it here: by itself, a table full of removed entries would double beyond `shard_capacity`.
            let capacity = (2 * self.unpacked.len())
                .min(context.shard_capacity)
                .max(MIN_TABLE_CAPACITY);

            let mut larger = HashTable::with_capacity(capacity);
            for (hash, state) in self.unpacked.drain() {
                larger.insert_unique(hash.get(), (hash, state), |(hash, _)| hash.get());
            }
            self.unpacked = larger;
        }

        self.unpacked
            .insert_unique(hash.get(), (hash, state), |(hash, _)| hash.get());
    }

    /// Evicts keys whose quota is full again. The rebuild is skipped before `next_expiry`, when it would free
    /// nothing, unless the clock was set back: the states must then be corrected.
    fn evict_expired<R: Rule<State = S>>(&mut self, context: &Context<'_>, request: &RuleAt<'_, R>) {
        if request.now >= context.next_expiry.load(Ordering::Relaxed) || self.was_set_back(request.now) {
            self.rebuild(context, &Keep::InUse(request));
        }
    }

    /// Whether the clock was set back since the last new key.
    const fn was_set_back(&self, now: u64) -> bool {
        /// One second. The readings of concurrent threads differ by less.
        const MAX_READING_SKEW: u64 = 1_000_000;
        self.last_insert_at > now.saturating_add(MAX_READING_SKEW)
    }

    /// Moves the keys that are kept to a ring of sufficient size.
    fn rebuild<R: Rule<State = S>>(&mut self, context: &Context<'_>, keep: &Keep<'_, R>) {
        let keys_before = self.key_count();
        let is_set_back = matches!(keep, Keep::InUse(request) if self.was_set_back(request.now));

        let mut earliest_expiry = u64::MAX;

        // Returns whether a key is kept. It also corrects the state after the clock was set back, and finds
        // the earliest expiry among the keys that are kept.
        let mut check_key = |state: &mut S| {
            if let Keep::InUse(request) = keep {
                if is_set_back {
                    request.rule.repair(state, request.now);
                }
                if state.expires_at() <= request.now {
                    return false;
                }
            }

            earliest_expiry = earliest_expiry.min(state.expires_at());
            true
        };

        self.unpacked.retain(|(_, state)| check_key(state));
        let mut rebuild_buffer = context.rebuild_buffer.lock();
        rebuild_buffer.clear();

        // Empties the ring into the buffer, without the keys for which the closure returns `None`. `fill`
        // puts the others back.
        context.slots.drain(context.shard, &mut rebuild_buffer, |word| {
            let mut state = S::unpack(word);
            // A corrected state needs no more bits than before.
            check_key(&mut state).then(|| state.pack().unwrap_or(word))
        });

        self.keys_in_ring = rebuild_buffer.len();
        self.used_slots = rebuild_buffer.len();
        self.evicted += (keys_before - self.key_count()) as u64;

        // Store this before the keys are visible again. From then on, other threads may lower it.
        context.next_expiry.store(earliest_expiry, Ordering::Relaxed);
        context.slots.fill(context.shard, &rebuild_buffer);
    }
}

#[cfg(all(test, not(patterns_loom)))]
mod tests {
    use crate::{Limit, ManualClock, Memory};

    #[test]
    fn the_table_of_unpacked_states_is_rebuilt_only_to_double() {
        let builder = Memory::builder().max_keys(1_000).clock(ManualClock::new());
        let store: Memory<u64, Limit, _> = builder.build().unwrap();
        let log: Limit = "1/h sliding-window-log".parse().unwrap();

        // A rebuild allocates the new table before it frees the old one, so every entry moves.
        let (mut last_address, mut first_hash, mut rebuilds) = (0, None, 0);
        for key in 0..1_000 {
            assert!(store.try_allow::<bool>(&key, &log).unwrap());

            let table = &store.shards[0].locked.lock().unpacked;
            let hash = *first_hash.get_or_insert_with(|| table.iter().next().unwrap().0);
            let entry = table.find(hash.get(), |(other, _)| *other == hash).unwrap();
            let address = std::ptr::from_ref(entry).addr();
            rebuilds += u32::from(address != last_address);
            last_address = address;
        }
        assert!(rebuilds <= 10, "{rebuilds}");
    }
}
