//! One layer of a Ribbon filter: the solution of a system of linear equations, one for each key.
//!
//! The unknowns are the *slots*, numbers of a few bits each. The hash of a key gives its equation: a start,
//! a choice among the 32 slots from there on, and a *sum*. The exclusive or of the chosen slots must equal
//! that sum. Each bit position of the slots is a *column*.
//!
//! Equations that contradict others are *bumped* to the next layer. Each *group* of 64 slots records that as
//! a threshold: all keys that start below it are bumped. A *mixed* hash is the hash of a key after it was
//! scrambled for this layer.
//!
//! A key may be present if its equation holds. The system is solved in *segments*, ranges of consecutive
//! groups.

use backends::Result;

use super::{
    banding::Band,
    equation::{GROUP, WIDTH, coefficients, start},
    partition::{Segments, SortedEquations},
};
use crate::format;

const BLOCKS_PER_GROUP: usize = GROUP / WIDTH;

/// The solved slots, in *blocks* of 32. A block has one word for each column. A key reads two adjacent
/// blocks.
#[derive(Debug)]
pub(super) struct Layer {
    /// The number of slots at which an equation can start.
    starts: u64,
    /// Word `block * bits + c` has column `c` of the 32 slots of `block`. One extra block follows the last in
    /// which an equation can start.
    columns: Box<[u32]>,
    /// The threshold of each group. Keys that start below this offset in the group are in the next layer.
    bump_limits: Box<[u8]>,
}

/// A new layer, and what became of the hashes.
#[derive(Debug)]
pub(super) struct BuiltLayer {
    pub(super) layer: Layer,
    /// The mixed hashes for the next layer.
    pub(super) bumped: Vec<u64>,
    /// The number of duplicate hashes.
    pub(super) redundant: usize,
}

/// The result for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LayerAnswer {
    Absent,
    Present,
    /// The next layer has the answer.
    Bumped,
}

/// Turns a number of bits from 1 to 16 into a constant: `with_bits!(n, BITS => f::<BITS>())` expands to a
/// `match` on `n` with one arm for each value.
macro_rules! with_bits {
    ($bits:expr, $constant:ident => $call:expr) => {
        with_bits!(@ $bits, $constant => $call; 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15; 16)
    };
    (@ $bits:expr, $constant:ident => $call:expr; $($value:literal)*; $last:literal) => {
        match $bits {
            $($value => { const $constant: usize = $value; $call })*
            _ => { const $constant: usize = $last; $call }
        }
    };
}

impl Layer {
    /// Builds a layer from `hashes`, with `groups` groups and sums of `bits` bits.
    pub(super) fn build(
        hashes: &[u64],
        mix: impl Fn(u64) -> u64,
        groups: u64,
        bits: u32,
    ) -> Result<BuiltLayer> {
        with_bits!(bits, BITS => Self::build_with_bits::<BITS>(hashes, mix, groups))
    }

    fn build_with_bits<const BITS: usize>(
        hashes: &[u64],
        mix: impl Fn(u64) -> u64,
        groups: u64,
    ) -> Result<BuiltLayer> {
        let starts = groups * GROUP as u64;
        let blocks = starts / WIDTH as u64 + 1;
        let mut columns: Box<[u32]> = format::zeros(blocks * BITS as u64)?;
        let mut bump_limits: Box<[u8]> = format::zeros(groups)?;
        let segments = Segments::new(hashes, starts, mix)?;
        let mut sorted = SortedEquations::default();
        let mut band = Band::default();
        let mut bumped_hashes = Vec::new();

        // A view of the columns as blocks, of `BITS` words each.
        let (solved_blocks, _) = columns.as_chunks_mut::<BITS>();

        // Go from right to left: the last equations of a segment depend on slots of the next one, which must
        // be solved first.
        for segment in (0..segments.len()).rev() {
            segments.sort(segment, &mut sorted);
            let groups = segments.groups(segment);
            let first_block = groups.start * BLOCKS_PER_GROUP;
            let end_block = groups.end * BLOCKS_PER_GROUP;

            // After the last segment, there is one block in which no equation starts. It is solved with that
            // segment, and zeros stand for the block beyond it.
            let is_last = segment + 1 == segments.len();
            let next_block = if is_last {
                [0; BITS]
            } else {
                solved_blocks[end_block]
            };
            let solution = &mut solved_blocks[first_block..end_block + usize::from(is_last)];

            // Gaussian elimination, and then back substitution.
            band.fill(
                &sorted,
                solution.len() * WIDTH,
                &next_block,
                &mut bump_limits[groups],
                &mut bumped_hashes,
            );

            band.solve(&next_block, solution);
        }

        Ok(BuiltLayer {
            layer: Self {
                starts,
                columns,
                bump_limits,
            },
            bumped: bumped_hashes,
            redundant: band.redundant,
        })
    }

    /// Checks the equation of a key. Avoids branches that depend on the columns, so that the CPU can already
    /// work on the next key. `holds` is [`parity::holds`](super::parity::holds) or another function that does
    /// the same. It gets the columns, the two masks, and `mixed`, from which it derives the expected sum.
    #[inline(always)]
    pub(super) fn find<const BITS: usize>(
        &self,
        mixed: u64,
        holds: impl FnOnce(&[u32], u32, u32, u64) -> bool,
    ) -> LayerAnswer {
        let start = start(mixed, self.starts) as usize;
        if start % GROUP < self.bump_limits[start / GROUP].into() {
            return LayerAnswer::Bumped;
        }

        let block = start / WIDTH;
        let offset = start % WIDTH;
        let columns = &self.columns[block * BITS..][..2 * BITS];
        let mask = coefficients(mixed);

        // The coefficients span two blocks: `first_mask` has those in the first, and `second_mask` those in
        // the second. `second_mask` takes two shifts, because a single one would be by 32 bits if `offset` is
        // 0, and overflow.
        let first_mask = mask << offset;
        let second_mask = mask >> 1 >> (WIDTH - 1 - offset);

        if holds(columns, first_mask, second_mask, mixed) {
            LayerAnswer::Present
        } else {
            LayerAnswer::Absent
        }
    }

    /// Reads the ends of the data that [`find`](Self::find) will read, to bring it into the cache. The result
    /// has no meaning. The caller must use it, so that the compiler keeps the reads.
    #[inline]
    pub(super) fn preload<const BITS: usize>(&self, mixed: u64) -> u32 {
        let start = start(mixed, self.starts) as usize;
        let first_word = start / WIDTH * BITS;
        let last_word = first_word + 2 * BITS - 1;
        self.columns[first_word] ^ self.columns[last_word] ^ u32::from(self.bump_limits[start / GROUP])
    }

    pub(super) fn groups(&self) -> u64 {
        self.starts / GROUP as u64
    }

    pub(super) fn size_bytes(&self) -> usize {
        size_of_val(&*self.columns) + size_of_val(&*self.bump_limits)
    }

    /// Returns the size of a stored layer in bytes, or `None` on overflow.
    pub(super) fn stored_bytes(groups: u64, bits: u32) -> Option<u64> {
        let blocks = groups.checked_mul(BLOCKS_PER_GROUP as u64)?.checked_add(1)?;
        // Each block has `bits` words of 4 bytes, and each group one byte for its limit.
        blocks.checked_mul(u64::from(bits) * 4)?.checked_add(groups)
    }

    /// Appends the stored form: the columns, then `bump_limits`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for column in &self.columns {
            out.extend_from_slice(&column.to_le_bytes());
        }
        out.extend_from_slice(&self.bump_limits);
    }

    /// Reads a layer with `groups` groups from its [`stored_bytes`](Self::stored_bytes).
    pub(super) fn decode(bytes: &[u8], groups: u64) -> Option<Self> {
        // The last bytes are the limits, one for each group.
        let columns_len = bytes.len().checked_sub(usize::try_from(groups).ok()?)?;
        let (column_bytes, bump_limits) = bytes.split_at(columns_len);
        let (words, _) = column_bytes.as_chunks::<4>();

        Some(Self {
            starts: groups.checked_mul(GROUP as u64)?,
            columns: words.iter().map(|word| u32::from_le_bytes(*word)).collect(),
            bump_limits: bump_limits.into(),
        })
    }
}
