//! The keys whose state fits in a word: a hash table that is read and updated without a lock.
//!
//! Each shard has a ring of slots, whose size grows with the number of keys. Rings of the same size are
//! adjacent in memory, so that few keys use few pages. A key is found by linear probing. The key of a slot
//! changes only under the lock of its shard, and the word is `BUSY` during the change. The word itself is
//! changed by compare-and-swap from any thread.
//!
//! A thread without the lock may search a ring that is being rebuilt and miss a key. It then repeats the
//! search under the lock. A match is always correct: a slot with the tag of the key and a word that is not
//! `BUSY` is the only one of that key.
//!
//! A tag is the hash of a key. A word is its state, packed into 63 bits.
//!
//! One allocation has room for a ring of every size (8, 16, 32 slots and so on) for every shard. A shard uses
//! one of its rings at a time. With two shards, A and B:
//!
//! ```text
//! | A: 8 | B: 8 | A: 16 | B: 16 | A: 32 | B: 32 | ...
//! ```

use super::change::Change;
use crate::{
    Rule, State,
    sync::{AtomicU64, Ordering},
};

/// The tag of a slot that was not used since the ring was built. A search ends here.
const EMPTY: u64 = 0;
/// The tag of a slot whose key was removed. A search continues.
const TOMBSTONE: u64 = 1;
/// This bit of the word flips each time the slot gets another key, so that a compare-and-swap with the old
/// key's word fails even if the words are otherwise equal.
const GENERATION: u64 = 1 << 63;
/// The word of a slot whose key is being changed, without the generation bit.
const BUSY: u64 = !GENERATION;

/// The part of a key's hash that identifies the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tag(u64);

impl Tag {
    #[inline]
    pub(super) fn of(hash: u64) -> Self {
        Self(hash.max(TOMBSTONE + 1))
    }

    pub(super) const fn hash(self) -> u64 {
        self.0
    }

    /// Chooses one of `shards`, which is a power of two, by the upper half of the hash. With some seeds, the
    /// lowest bits of successive numbers are so uneven that shards overflow.
    #[inline]
    pub(super) const fn shard(self, shards: usize) -> usize {
        (self.0 >> 32) as usize & (shards - 1)
    }

    /// The slot at which the search begins, from other bits than those that choose the shard.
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
    tag: AtomicU64,
    word: AtomicU64,
}

/// The result of a change.
pub(super) struct Changed<T> {
    pub(super) result: T,
    /// The quota of the key will be full earlier than before the change.
    pub(super) expires_sooner: bool,
}

impl Slot {
    /// Changes the state. Returns `None` if the slot no longer belongs to `tag`, or the new state does not
    /// fit in a word.
    ///
    /// With `Some(now)`, it also returns `None` if the state is *ahead*: it looks as if it had been written
    /// after `now`. With `None`, the clock is read after the state. A state that is still ahead then shows
    /// that the clock was set back, and the rule corrects it.
    #[inline(always)]
    pub(super) fn change<R: Rule, T: Change<R>>(
        &self,
        tag: Tag,
        change: &T,
        now: Option<u64>,
    ) -> Option<Changed<T::Result>> {
        let mut seen = self.word.load(Ordering::Acquire);
        loop {
            let word = seen & !GENERATION;
            let generation = seen & GENERATION;

            // Check the tag after loading the word: if the slot has changed its key since, the word has
            // another generation.
            if word == BUSY || self.tag.load(Ordering::Acquire) != tag.0 {
                return None;
            }

            let (next, result) = match now {
                Some(now) => change.apply_packed(word, now)?,
                None => change.apply_unpacked(word, change.read_clock())?,
            };

            if next == word {
                return Some(Changed {
                    result,
                    expires_sooner: false,
                });
            }

            let next = next | generation;
            match self
                .word
                .compare_exchange_weak(seen, next, Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) => {
                    let fresh_at = |word| R::State::packed_fresh_at(word & !GENERATION);
                    return Some(Changed {
                        result,
                        expires_sooner: fresh_at(next) < fresh_at(seen),
                    });
                }
                Err(other) => seen = other,
            }
        }
    }

    /// Marks the word as `BUSY` if the key's quota is full at `now`, and returns whether it did. Needs the
    /// lock.
    fn evict<S: State>(&self, now: u64) -> bool {
        let word = self.word.load(Ordering::Acquire);
        S::packed_fresh_at(word & !GENERATION) <= now
            && self
                .word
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
    per_shard: usize,
    /// The current ring of each shard, as `start << 6 | log2(len)`, so that one load reads both.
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

/// A ring may be filled to two thirds. An unsuccessful search then reads five slots, of which a cache line
/// holds four.
const fn fits(keys: usize, slots: usize) -> bool {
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
        let mut per_shard = SMALLEST_RING;
        while !fits(shard_capacity, per_shard) {
            per_shard *= 2;
        }

        // The largest rings end where those of twice their size would begin.
        #[cfg(not(patterns_loom))]
        let all = bytemuck::allocation::try_zeroed_slice_box(start_of(shards, 2 * per_shard)).ok()?;
        #[cfg(patterns_loom)]
        let all = (0..start_of(shards, 2 * per_shard))
            .map(|_| Slot::default())
            .collect();

        let slots = Self {
            all,
            per_shard,
            rings: (0..shards).map(|_| AtomicU64::new(0)).collect(),
        };

        for shard in 0..shards {
            slots.set_ring(shard, SMALLEST_RING);
        }
        Some(slots)
    }

    #[inline]
    pub(super) fn ring(&self, shard: usize) -> Ring<'_> {
        let ring = self.rings[shard].load(Ordering::Relaxed);
        Ring {
            all: &self.all,
            start: (ring >> 6) as usize,
            mask: (1 << (ring & 63)) - 1,
        }
    }

    fn set_ring(&self, shard: usize, len: usize) {
        let start = start_of(self.rings.len(), len) + shard * len;
        self.rings[shard].store(
            (start as u64) << 6 | u64::from(len.trailing_zeros()),
            Ordering::Relaxed,
        );
    }

    /// Removes all keys from the ring of `shard`. `keep` gets the word of each, and returns the word to add
    /// to `kept`, if any. Needs the lock.
    pub(super) fn clear(
        &self,
        shard: usize,
        kept: &mut Vec<(Tag, u64)>,
        mut keep: impl FnMut(u64) -> Option<u64>,
    ) {
        let ring = self.ring(shard);
        for slot in &self.all[ring.start..=ring.start + ring.mask] {
            let tag = slot.tag.load(Ordering::Relaxed);
            if tag > TOMBSTONE {
                let word = slot.take_word();
                kept.extend(keep(word).map(|word| (Tag(tag), word)));
            }
            slot.tag.store(EMPTY, Ordering::Release);
        }
    }

    /// Fills the empty ring of `shard` with `keys`. It first moves to a larger ring if that is needed, and
    /// possible, to leave space for half as many keys again. Needs the lock.
    pub(super) fn fill(&self, shard: usize, keys: &[(Tag, u64)]) {
        let mut len = self.ring(shard).len();
        while len < self.per_shard && !fits(keys.len() * 3 / 2, len) {
            len *= 2;
        }

        self.set_ring(shard, len);
        let ring = self.ring(shard);

        for &(tag, word) in keys {
            if let FreeSlot::Empty(slot) = ring.first_free(tag) {
                ring.put(slot, tag, word);
            }
        }
    }
}

impl<'a> Ring<'a> {
    pub(super) const fn len(self) -> usize {
        self.mask + 1
    }

    /// Whether another slot may be filled.
    pub(super) const fn has_capacity(self, filled: usize) -> bool {
        fits(filled + 1, self.len())
    }

    /// The slots in the order in which `tag` is searched.
    #[inline]
    fn probe_sequence(self, tag: Tag) -> impl Iterator<Item = &'a Slot> {
        (0..self.len()).map(move |step| &self.all[self.start + ((tag.first_index() + step) & self.mask)])
    }

    /// The slot of `tag`. Without the lock, the search may miss it.
    #[inline]
    pub(super) fn find(self, tag: Tag) -> Option<&'a Slot> {
        for slot in self.probe_sequence(tag) {
            match slot.tag.load(Ordering::Acquire) {
                found if found == tag.0 => return Some(slot),
                EMPTY => return None,
                _ => {}
            }
        }

        None
    }

    /// A slot for `tag`, which must not be in the ring. With `evict_at`, a key on the way whose quota is full
    /// at that time is evicted. Needs the lock.
    pub(super) fn find_free<S: State>(self, tag: Tag, evict_at: Option<u64>) -> FreeSlot<'a> {
        for slot in self.probe_sequence(tag) {
            match slot.tag.load(Ordering::Relaxed) {
                EMPTY => return FreeSlot::Empty(slot),
                TOMBSTONE => return FreeSlot::Tombstone(slot),
                _ if evict_at.is_some_and(|now| slot.evict::<S>(now)) => return FreeSlot::Evicted(slot),
                _ => {}
            }
        }

        FreeSlot::None
    }

    fn first_free(self, tag: Tag) -> FreeSlot<'a> {
        let empty = self
            .probe_sequence(tag)
            .find(|slot| slot.tag.load(Ordering::Relaxed) == EMPTY);
        empty.map_or(FreeSlot::None, FreeSlot::Empty)
    }

    /// Gives `slot` to `tag`. No other thread may be able to exchange its word. Needs the lock.
    pub(super) fn put(self, slot: &Slot, tag: Tag, word: u64) {
        // Flip the generation of the slot.
        let word = word | !slot.word.load(Ordering::Relaxed) & GENERATION;
        if slot.tag.load(Ordering::Relaxed) == EMPTY {
            // Other threads read the word only after the tag is set.
            slot.word.store(word, Ordering::Release);
            slot.tag.store(tag.0, Ordering::Release);
        } else {
            // The word is `BUSY`, so other threads ignore the slot until the word is set.
            slot.tag.store(tag.0, Ordering::Release);
            slot.word.store(word, Ordering::Release);
        }
    }

    /// Removes the key from `slot`, and returns its word. Needs the lock.
    pub(super) fn remove(self, slot: &Slot) -> u64 {
        let word = slot.take_word();
        slot.tag.store(TOMBSTONE, Ordering::Release);
        word
    }
}
