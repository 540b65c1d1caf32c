//! Sorts the mixed (scrambled) hashes of a static filter by the slot at which they start, in two counting
//! sorts: first into *segments* of slots that fit in a CPU cache, and then within one segment at a time.
//!
//! A *slot* is an entry of the filter's table. In a Ribbon filter, each mixed hash stands for an *equation*
//! over the slots from its start on. `start` scales a mixed hash to the number of that slot.

use std::ops::Range;

use backends::Result;

use super::equation::{GROUP, start};
use crate::format;

/// A segment has at least `2^SEGMENT_BITS` slots. Solving takes about 30 bytes per slot, so the working
/// memory of a segment fits in a cache.
const SEGMENT_BITS: u32 = 14;
/// With more segments, distributing the equations would miss the cache and the TLB for each of them.
const MAX_SEGMENTS: u64 = 2_048;

/// The mixed hashes, grouped by segment, in no particular order within a segment.
#[derive(Debug)]
pub(crate) struct Segments {
    mixed: Box<[u64]>,
    /// The index in `mixed` at which each segment ends. The first one begins at 0.
    ends: Vec<usize>,
    /// A segment has `2^segment_bits` slots.
    segment_bits: u32,
    /// The total number of slots at which a hash can start.
    starts: u64,
}

impl Segments {
    /// Scrambles `hashes` with `mix`, and groups them by the segment of their start slot.
    pub(crate) fn new(hashes: &[u64], starts: u64, mix: impl Fn(u64) -> u64) -> Result<Self> {
        let min_slots_per_segment = starts.div_ceil(MAX_SEGMENTS).next_power_of_two();
        let segment_bits = SEGMENT_BITS.max(min_slots_per_segment.ilog2());
        let segment_of = |mixed| (start(mixed, starts) >> segment_bits) as usize;

        let mut ends = vec![0; (starts.div_ceil(1 << segment_bits)) as usize];
        for hash in hashes {
            ends[segment_of(mix(*hash))] += 1;
        }

        // Turn the counts into start offsets. Placing the hashes then advances each to the end of its
        // segment.
        let mut begin = 0;
        for end in &mut ends {
            let count = *end;
            *end = begin;
            begin += count;
        }

        let mut sorted = format::zeros(hashes.len() as u64)?;
        for hash in hashes {
            let mixed = mix(*hash);
            let next = &mut ends[segment_of(mixed)];
            sorted[*next] = mixed;
            *next += 1;
        }

        Ok(Self {
            mixed: sorted,
            ends,
            segment_bits,
            starts,
        })
    }

    /// Returns the mixed hashes, ordered by segment.
    pub(crate) fn into_mixed(self) -> Box<[u64]> {
        self.mixed
    }

    /// Returns the number of segments.
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the groups (of `GROUP` slots each) in segment `index`.
    pub(super) fn groups(&self, index: usize) -> Range<usize> {
        let groups_per_segment = (1 << self.segment_bits) / GROUP;
        let total_groups = self.starts as usize / GROUP;

        let first = index * groups_per_segment;
        first..total_groups.min(first + groups_per_segment)
    }

    /// Sorts the equations of segment `index` by their start, into `sorted`.
    pub(super) fn sort(&self, index: usize, sorted: &mut SortedEquations) {
        let begin = if index == 0 { 0 } else { self.ends[index - 1] };
        let hashes = &self.mixed[begin..self.ends[index]];
        sorted.ends.clear();
        sorted.ends.resize(1 << self.segment_bits, 0);
        // `mixed` needs no clearing, since every element is overwritten below.
        sorted.mixed.resize(hashes.len(), 0);

        let slot_mask = (1 << self.segment_bits) - 1;
        let slot_of = |mixed| (start(mixed, self.starts) & slot_mask) as usize;
        for mixed in hashes {
            sorted.ends[slot_of(*mixed)] += 1;
        }

        // As in `new`: counts become start offsets, and placing the hashes turns these into end offsets.
        let mut begin = 0;
        for end in &mut sorted.ends {
            let count = *end;
            *end = begin;
            begin += count;
        }

        for mixed in hashes {
            let next = &mut sorted.ends[slot_of(*mixed)];
            sorted.mixed[*next as usize] = *mixed;
            *next += 1;
        }
    }
}

/// The equations of a segment, sorted by start.
#[derive(Debug, Default)]
pub(super) struct SortedEquations {
    mixed: Vec<u64>,
    /// For each slot, the index in `mixed` at which its equations end.
    ends: Vec<u32>,
}

impl SortedEquations {
    /// Returns the equations that start at `slot` of the segment.
    pub(super) fn at(&self, slot: usize) -> &[u64] {
        let begin = if slot == 0 { 0 } else { self.ends[slot - 1] };
        &self.mixed[begin as usize..self.ends[slot] as usize]
    }

    /// Returns the equations that start in the slots `from..to`.
    pub(super) fn between(&self, from: usize, to: usize) -> &[u64] {
        let begin = if from == 0 { 0 } else { self.ends[from - 1] };
        let end = if to == 0 { 0 } else { self.ends[to - 1] };
        &self.mixed[begin as usize..end as usize]
    }
}
