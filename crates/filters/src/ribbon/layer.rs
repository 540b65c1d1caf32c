//! One layer of a Ribbon filter: the solution of a system of linear equations, one for each key.
//!
//! An equation selects some of 32 *slots* from its start on, whose exclusive or must equal its *sum*. Each
//! bit of a sum is a *column*. Equations that contradict others are *bumped* to the next layer, which is
//! recorded for each *group* of 64 slots. A *mixed* hash is the hash of a key after it was scrambled for this
//! layer.

use backends::Result;

use super::{
    banding::Band,
    equation::{GROUP, WIDTH, coefficients, start},
    partition::{Segments, SortedEquations},
};
use crate::format;

/// For each block of 32 slots, the solution has one word for each bit of a sum, so that a key reads two
/// neighbouring blocks. For each group, `bumped` is the offset below which keys are in the next layer.
#[derive(Debug)]
pub(super) struct Layer {
    /// The number of slots at which an equation can start.
    starts: u64,
    /// Word `block * bits + c` has column `c` of the 32 slots of `block`. One extra block follows the last in
    /// which an equation can start.
    columns: Box<[u32]>,
    bumped: Box<[u8]>,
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
    No,
    Yes,
    /// The next layer has the answer.
    Bumped,
}

/// Evaluates an expression with the number of bits as a constant.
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
        with_bits!(bits, BITS => Self::build_of::<BITS>(hashes, mix, groups))
    }

    fn build_of<const BITS: usize>(
        hashes: &[u64],
        mix: impl Fn(u64) -> u64,
        groups: u64,
    ) -> Result<BuiltLayer> {
        let starts = groups * GROUP as u64;
        let blocks = starts / WIDTH as u64 + 1;
        let mut columns: Box<[u32]> = format::zeros(blocks * BITS as u64)?;
        let mut bumped: Box<[u8]> = format::zeros(groups)?;
        let segments = Segments::new(hashes, starts, mix)?;
        let mut sorted = SortedEquations::default();
        let mut band = Band::default();
        let mut bumped_hashes = Vec::new();

        let table = columns.as_chunks_mut::<BITS>().0;

        // Go from right to left: the last equations of a segment depend on slots of the next one, which must
        // be solved first.
        for segment in (0..segments.len()).rev() {
            segments.sort(segment, &mut sorted);
            let groups = segments.groups(segment);
            let first = groups.start * (GROUP / WIDTH);
            let end = groups.end * (GROUP / WIDTH);

            // After the last segment, there is one block in which no equation starts.
            let is_last = segment + 1 == segments.len();
            let next_block = if is_last { [0; BITS] } else { table[end] };
            let solution = &mut table[first..end + usize::from(is_last)];

            band.fill(
                &sorted,
                solution.len() * WIDTH,
                &next_block,
                &mut bumped[groups],
                &mut bumped_hashes,
            );

            band.solve(&next_block, solution);
        }

        Ok(BuiltLayer {
            layer: Self {
                starts,
                columns,
                bumped,
            },
            bumped: bumped_hashes,
            redundant: band.redundant,
        })
    }

    /// Checks the equation of a key. Avoids branches that depend on the columns, so that the CPU can already
    /// work on the next key. `holds` is [`parity::holds`](super::parity::holds) or another function that does
    /// the same.
    #[inline(always)]
    pub(super) fn find<const BITS: usize>(
        &self,
        mixed: u64,
        holds: impl FnOnce(&[u32], u32, u32, u64) -> bool,
    ) -> LayerAnswer {
        let start = start(mixed, self.starts) as usize;
        if start % GROUP < self.bumped[start / GROUP].into() {
            return LayerAnswer::Bumped;
        }

        let block = start / WIDTH;
        let offset = start % WIDTH;
        let columns = &self.columns[block * BITS..][..2 * BITS];
        let row = coefficients(mixed);

        // The coefficients span two blocks: `near` has those in the first, and `far` those in the second.
        // `far` takes two shifts, because a single one would be by 32 bits if `offset` is 0, and overflow.
        let near = row << offset;

        let far = row >> 1 >> (WIDTH - 1 - offset);
        if holds(columns, near, far, mixed) {
            LayerAnswer::Yes
        } else {
            LayerAnswer::No
        }
    }

    /// Reads the ends of the data that [`find`](Self::find) will read, to bring it into the cache. The result
    /// has no meaning. The caller must use it, so that the compiler keeps the reads.
    #[inline]
    pub(super) fn touch<const BITS: usize>(&self, mixed: u64) -> u32 {
        let start = start(mixed, self.starts) as usize;
        let block = start / WIDTH * BITS;
        self.columns[block] ^ self.columns[block + 2 * BITS - 1] ^ u32::from(self.bumped[start / GROUP])
    }

    pub(super) fn groups(&self) -> u64 {
        self.starts / GROUP as u64
    }

    pub(super) fn size_bytes(&self) -> usize {
        size_of_val(&*self.columns) + size_of_val(&*self.bumped)
    }

    /// Returns the size of a stored layer in bytes, or `None` on overflow.
    pub(super) fn stored_bytes(groups: u64, bits: u32) -> Option<u64> {
        let blocks = groups.checked_mul((GROUP / WIDTH) as u64)?.checked_add(1)?;
        blocks.checked_mul(u64::from(bits) * 4)?.checked_add(groups)
    }

    /// Appends the stored form: the columns, then the offsets in `bumped`.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        for column in &self.columns {
            out.extend_from_slice(&column.to_le_bytes());
        }
        out.extend_from_slice(&self.bumped);
    }

    /// Reads a layer with `groups` groups from its [`stored_bytes`](Self::stored_bytes).
    pub(super) fn read(bytes: &[u8], groups: u64) -> Option<Self> {
        let (columns, bumped) =
            bytes.split_at_checked(bytes.len().checked_sub(usize::try_from(groups).ok()?)?)?;

        Some(Self {
            starts: groups.checked_mul(GROUP as u64)?,
            columns: columns
                .as_chunks::<4>()
                .0
                .iter()
                .map(|column| u32::from_le_bytes(*column))
                .collect(),
            bumped: bumped.into(),
        })
    }
}
