//! The keys whose state fits in a word: a hash table that is read and updated without a lock.
//!
//! The store in memory is divided into shards. Each has a *ring* of slots, searched by linear probing, which
//! grows with the number of keys. A slot holds the hash of a key, and a *word*: its state, packed into 63
//! bits. Any thread may change the word by compare-and-swap. The key of a slot changes only under the lock of
//! its shard, and the word is `BUSY` meanwhile.
//!
//! A thread without the lock may search a ring that is being rebuilt and miss a key. It then repeats the
//! search under the lock. A match is always correct: a slot with the hash of the key and a word that is not
//! `BUSY` is the only one of that key.
//!
//! One allocation has room for a ring of every size (8, 16, 32 slots and so on) for every shard. A shard uses
//! one of its rings at a time. Rings of the same size are adjacent, so that few keys use few pages. With two
//! shards, A and B:
//!
//! ```text
//! | A: 8 | B: 8 | A: 16 | B: 16 | A: 32 | B: 32 | ...
//! ```

use super::change::Change;
use crate::{
    Rule, State,
    sync::{AtomicU64, Ordering},
};

/// In place of a hash, marks a slot that was not used since the ring was built. A search ends here.
const EMPTY: u64 = 0;
/// In place of a hash, marks a slot whose key was removed. A search continues.
const TOMBSTONE: u64 = 1;
/// This bit of the word flips each time the slot gets another key, so that a compare-and-swap with the old
/// key's word fails even if the words are otherwise equal.
const GENERATION: u64 = 1 << 63;
/// The word of a slot whose key is being changed. It has all bits set but the generation, so `| BUSY` marks
/// any word and keeps its generation.
const BUSY: u64 = !GENERATION;

/// The hash that identifies a key. It is never `EMPTY` or `TOMBSTONE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    #[inline]
    pub(super) fn of(hash: u64) -> Self {
        Self(hash.max(TOMBSTONE + 1))
    }

    pub(super) const fn get(self) -> u64 {
        self.0
    }

    /// Chooses one of `shards`, which is a power of two.
    ///
    /// The hash of an integer is a single multiplication. With about one seed in 500, it spreads successive
    /// numbers so unevenly that shards overflow. So the hash is mixed once more.
    #[inline]
    pub(super) const fn shard(self, shards: usize) -> usize {
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

        let mixed = folded_multiply(self.0, GOLDEN_RATIO);
        (mixed >> 32) as usize & (shards - 1)
    }

    /// The slot at which the search begins.
    #[inline]
    const fn first_index(self) -> usize {
        (self.0 >> 52) as usize
    }
}

/// A key and its state.
#[derive(Debug, Default)]
#[cfg_attr(not(patterns_loom), derive(bytemuck::Zeroable))]
#[repr(C)]
pub(super) struct Slot {
    hash: AtomicU64,
    word: AtomicU64,
}

/// When the clock is read for a change, relative to loading the word.
///
/// A state is *ahead* if it looks as if it had been written after the time of the change.
#[derive(Clone, Copy)]
pub(super) enum ClockReading {
    /// The clock was read before the load, and showed `now`. A state that is ahead may come from a
    /// concurrent thread, so the change fails.
    BeforeLoad {
        now: u64,
        /// The word from before the reading.
        earlier: u64,
    },
    /// The clock is read after the load. A state that is still ahead shows that the clock was set back, and
    /// the rule corrects it.
    AfterLoad,
}

/// The result of a change.
pub(super) struct Changed<T> {
    pub(super) result: T,
    /// The quota of the key will be full earlier than before the change.
    pub(super) expires_sooner: bool,
}

impl Slot {
    /// Reads the clock for a call of [`change`](Self::change) without the lock.
    #[inline(always)]
    pub(super) fn read_clock<R: Rule>(&self, change: &impl Change<R>) -> ClockReading {
        let earlier = self.word.load(Ordering::Acquire);
        let now = change.read_clock();
        ClockReading::BeforeLoad { now, earlier }
    }

    /// Changes the state. Returns `None` if the slot no longer belongs to `hash`, the new state does not fit
    /// in a word, or the old one is ahead of an earlier `reading`.
    #[inline(never)]
    pub(super) fn change<R: Rule, T: Change<R>>(
        &self,
        hash: KeyHash,
        change: &T,
        reading: ClockReading,
    ) -> Option<Changed<T::Result>> {
        self.attempt::<true, _, _>(hash, change, reading)
    }

    /// Like [`change`](Self::change), but also returns `None` if another thread interferes. In a loop, the compiler
    /// would prepare the arithmetic of every algorithm before the first attempt.
    #[inline(always)]
    pub(super) fn change_once<R: Rule, T: Change<R>>(
        &self,
        hash: KeyHash,
        change: &T,
        reading: ClockReading,
    ) -> Option<Changed<T::Result>> {
        self.attempt::<false, _, _>(hash, change, reading)
    }

    #[inline(always)]
    fn attempt<const LOOPS: bool, R: Rule, T: Change<R>>(
        &self,
        hash: KeyHash,
        change: &T,
        mut reading: ClockReading,
    ) -> Option<Changed<T::Result>> {
        let mut current = self.word.load(Ordering::Acquire);
        let mut may_repeat = true;
        loop {
            let word = current & !GENERATION;
            let generation = current & GENERATION;

            // Check the hash after loading the word: if the slot has changed its key since, the word has
            // another generation.
            if word == BUSY || self.hash.load(Ordering::Acquire) != hash.0 {
                return None;
            }

            let (next, result) = match reading {
                ClockReading::BeforeLoad { now, .. } => change.apply_packed(word, now)?,
                ClockReading::AfterLoad => change.apply_unpacked(word, change.read_clock())?,
            };

            // Nothing changed, so no write is needed.
            if next == word {
                // At a time before its word was written, a bucket looks emptier than it is, so this may be a
                // wrong denial. Repeat only once, because a busy key would otherwise starve a peek.
                if may_repeat
                    && matches!(reading, ClockReading::BeforeLoad { earlier, .. } if earlier != current)
                {
                    if !LOOPS {
                        return None;
                    }
                    may_repeat = false;
                    reading = self.read_clock(change);
                    current = self.word.load(Ordering::Acquire);
                    continue;
                }
                return Some(Changed {
                    result,
                    expires_sooner: false,
                });
            }

            let next = next | generation;
            match self
                .word
                .compare_exchange_weak(current, next, Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) => {
                    // The time at which the quota of the key is full again.
                    let expires_at = |word| R::State::packed_fresh_at(word & !GENERATION);
                    return Some(Changed {
                        result,
                        expires_sooner: expires_at(next) < expires_at(current),
                    });
                }
                Err(other) if LOOPS => current = other,
                Err(_) => return None,
            }
        }
    }

    /// Marks the word as `BUSY` if the key's quota is full at `now`, and returns whether it did. Needs the
    /// lock.
    fn try_evict<S: State>(&self, now: u64) -> bool {
        let word = self.word.load(Ordering::Acquire);
        if S::packed_fresh_at(word & !GENERATION) > now {
            return false;
        }

        // This fails if another thread has used the key meanwhile.
        self.word
            .compare_exchange(word, word | BUSY, Ordering::AcqRel, Ordering::Relaxed)
            .is_ok()
    }

    /// Marks the word as `BUSY`, so that no other thread changes it, and returns its last value. Needs the
    /// lock.
    fn take_word(&self) -> u64 {
        self.word.fetch_or(BUSY, Ordering::AcqRel) & !GENERATION
    }
}

/// The slots of all shards.
#[derive(Debug)]
pub(super) struct Slots {
    all: Box<[Slot]>,
    /// The size of the largest ring.
    max_ring_len: usize,
    /// The current ring of each shard, in one number so that one load reads it: its start, and in the lowest
    /// `LEN_BITS` the binary logarithm of its length.
    rings: Box<[AtomicU64]>,
}

/// The slots that a shard uses.
#[derive(Clone, Copy)]
pub(super) struct Ring<'a> {
    all: &'a [Slot],
    start: usize,
    /// The size minus one.
    mask: usize,
}

/// Where a new key can be stored.
pub(super) enum FreeSlot<'a> {
    /// A slot whose key was just evicted.
    Evicted(&'a Slot),
    /// A slot whose key was removed.
    Tombstone(&'a Slot),
    /// The empty slot at which the search ended.
    Empty(&'a Slot),
    /// The ring has no empty slot.
    None,
}

const SMALLEST_RING: usize = 8;
/// See `Slots::rings`.
const LEN_BITS: u32 = 6;
const LEN_MASK: u64 = (1 << LEN_BITS) - 1;

/// A ring may be filled to two thirds. An unsuccessful search then reads five slots, of which a cache line
/// holds four.
const fn is_within_load_factor(keys: usize, slots: usize) -> bool {
    keys * 3 <= slots * 2
}

/// The index at which the rings of `len` slots begin. The smaller rings before them take
/// `8 + 16 + ... + len / 2` slots for each shard, which is `len - 8`.
#[inline]
const fn start_of(shards: usize, len: usize) -> usize {
    shards * (len - SMALLEST_RING)
}

impl Slots {
    /// Slots for `shards` with up to `shard_capacity` keys each. `None` if there is not enough memory. The
    /// system allocates the pages as they are used.
    pub(super) fn new(shards: usize, shard_capacity: usize) -> Option<Self> {
        let mut max_ring_len = SMALLEST_RING;
        while !is_within_load_factor(shard_capacity, max_ring_len) {
            max_ring_len *= 2;
        }

        // The largest rings end where those of twice their size would begin.
        #[cfg(not(patterns_loom))]
        let all = bytemuck::allocation::try_zeroed_slice_box(start_of(shards, 2 * max_ring_len)).ok()?;
        #[cfg(patterns_loom)]
        let all = (0..start_of(shards, 2 * max_ring_len))
            .map(|_| Slot::default())
            .collect();

        let slots = Self {
            all,
            max_ring_len,
            rings: (0..shards).map(|_| AtomicU64::new(0)).collect(),
        };

        for shard in 0..shards {
            slots.set_ring(shard, SMALLEST_RING);
        }
        Some(slots)
    }

    #[inline]
    pub(super) fn ring(&self, shard: usize) -> Ring<'_> {
        let packed = self.rings[shard].load(Ordering::Relaxed);
        let len_log2 = packed & LEN_MASK;

        Ring {
            all: &self.all,
            start: (packed >> LEN_BITS) as usize,
            mask: (1 << len_log2) - 1,
        }
    }

    fn set_ring(&self, shard: usize, len: usize) {
        let start = start_of(self.rings.len(), len) + shard * len;
        let len_log2 = u64::from(len.trailing_zeros());
        self.rings[shard].store((start as u64) << LEN_BITS | len_log2, Ordering::Relaxed);
    }

    /// Removes all keys from the ring of `shard`. `keep` gets the word of each, and returns the word to add
    /// to `drained`, if any. Needs the lock.
    pub(super) fn drain(
        &self,
        shard: usize,
        drained: &mut Vec<(KeyHash, u64)>,
        mut keep: impl FnMut(u64) -> Option<u64>,
    ) {
        let ring = self.ring(shard);
        for slot in &self.all[ring.start..=ring.start + ring.mask] {
            let hash = slot.hash.load(Ordering::Relaxed);
            // Neither `EMPTY` nor `TOMBSTONE`: the slot has a key.
            if hash > TOMBSTONE {
                let word = slot.take_word();
                if let Some(word) = keep(word) {
                    drained.push((KeyHash(hash), word));
                }
            }
            slot.hash.store(EMPTY, Ordering::Release);
        }
    }

    /// Fills the empty ring of `shard` with `keys`. It first moves to a larger ring if that is needed, and
    /// possible, to leave space for half as many keys again. Needs the lock.
    pub(super) fn fill(&self, shard: usize, keys: &[(KeyHash, u64)]) {
        let mut len = self.ring(shard).len();
        while len < self.max_ring_len && !is_within_load_factor(keys.len() * 3 / 2, len) {
            len *= 2;
        }

        self.set_ring(shard, len);
        let ring = self.ring(shard);

        for &(hash, word) in keys {
            if let Some(slot) = ring.first_empty(hash) {
                ring.put(slot, hash, word);
            }
        }
    }
}

impl<'a> Ring<'a> {
    pub(super) const fn len(self) -> usize {
        self.mask + 1
    }

    /// Whether another slot may be filled, if `filled` slots are in use.
    pub(super) const fn has_capacity(self, filled: usize) -> bool {
        is_within_load_factor(filled + 1, self.len())
    }

    /// The slots in the order in which `hash` is searched.
    #[inline]
    fn probe_sequence(self, hash: KeyHash) -> impl Iterator<Item = &'a Slot> {
        (0..self.len()).map(move |step| {
            let index = (hash.first_index() + step) & self.mask;
            &self.all[self.start + index]
        })
    }

    /// The slot of `hash`. Without the lock, the search may miss it.
    #[inline]
    pub(super) fn find(self, hash: KeyHash) -> Option<&'a Slot> {
        for slot in self.probe_sequence(hash) {
            match slot.hash.load(Ordering::Acquire) {
                found if found == hash.0 => return Some(slot),
                EMPTY => return None,
                _ => {}
            }
        }

        None
    }

    /// A slot for `hash`, which must not be in the ring. With `evict_at`, a key on the way whose quota is
    /// full at that time is evicted. Needs the lock.
    pub(super) fn find_free<S: State>(self, hash: KeyHash, evict_at: Option<u64>) -> FreeSlot<'a> {
        for slot in self.probe_sequence(hash) {
            match slot.hash.load(Ordering::Relaxed) {
                EMPTY => return FreeSlot::Empty(slot),
                TOMBSTONE => return FreeSlot::Tombstone(slot),
                _ => {}
            }

            if let Some(now) = evict_at
                && slot.try_evict::<S>(now)
            {
                return FreeSlot::Evicted(slot);
            }
        }

        FreeSlot::None
    }

    fn first_empty(self, hash: KeyHash) -> Option<&'a Slot> {
        self.probe_sequence(hash)
            .find(|slot| slot.hash.load(Ordering::Relaxed) == EMPTY)
    }

    /// Stores a key and its word in `slot`. The slot must be empty or `BUSY`, so that no other thread changes
    /// its word meanwhile. Needs the lock.
    pub(super) fn put(self, slot: &Slot, hash: KeyHash, word: u64) {
        // The opposite of the slot's current generation bit.
        let next_generation = !slot.word.load(Ordering::Relaxed) & GENERATION;
        let word = word | next_generation;

        if slot.hash.load(Ordering::Relaxed) == EMPTY {
            // Other threads read the word only after the hash is set.
            slot.word.store(word, Ordering::Release);
            slot.hash.store(hash.0, Ordering::Release);
        } else {
            // The word is `BUSY`, so other threads ignore the slot until the word is set.
            slot.hash.store(hash.0, Ordering::Release);
            slot.word.store(word, Ordering::Release);
        }
    }

    /// Removes the key from `slot`, and returns its word. Needs the lock.
    pub(super) fn remove(self, slot: &Slot) -> u64 {
        let word = slot.take_word();
        slot.hash.store(TOMBSTONE, Ordering::Release);
        word
    }
}

/// Multiplies to 128 bits, and combines both halves by exclusive or.
#[inline]
const fn folded_multiply(left: u64, right: u64) -> u64 {
    let product = left as u128 * right as u128;
    product as u64 ^ (product >> 64) as u64
}

#[test]
fn successive_integers_fill_the_shards_evenly_with_an_unlucky_seed() {
    const SEEDS: [u64; 2] = [0x5ee2_4e21_6bee_10b5, 0xe144_2fc7_8786_d6b7];
    const SHARDS: usize = 64;
    const KEYS: usize = 100_000;

    let mut keys_by_shard = [0; SHARDS];
    for key in 0..KEYS as u64 {
        let hash = KeyHash::of(folded_multiply(key ^ SEEDS[0], SEEDS[1]));
        keys_by_shard[hash.shard(SHARDS)] += 1;
    }

    let max_keys = KEYS / SHARDS * 6 / 5;
    assert!(
        keys_by_shard.iter().all(|&keys| keys <= max_keys),
        "{keys_by_shard:?}"
    );
}
