//! Gaussian elimination for a Ribbon filter, over bits (addition is exclusive or).
//!
//! Each key is an equation: 32 coefficients that begin at a start *slot*, and the *sum* that the selected
//! slots must have. Equations are reduced until each slot has at most one row that begins there, and then
//! solved by back substitution. Equations that contradict others are *bumped* to the next layer of the
//! filter. A *group* is 64 slots, a *block* is 32, and a *segment* is the range of slots that is solved at
//! once.

use super::{
    equation::{GROUP, WIDTH, bit, coefficients, sum},
    parity::dot,
    partition::SortedEquations,
};

/// The rows for the slots of a segment. The low 32 bits are the coefficients, starting at the slot, with the
/// first one set. The bits above them are the sum. 0 means that there is no row.
#[derive(Debug, Default)]
pub(super) struct Band {
    rows: Vec<u64>,
    /// The slots of the rows that were added for the current start.
    added: Vec<usize>,
    /// The number of equations that follow from others. Most are duplicates.
    pub(super) redundant: usize,
}

impl Band {
    /// Adds the equations of `sorted`, group by group. `bumped` has one element for each group.
    ///
    /// If an equation contradicts the others, all equations of its group that start at or before its slot are
    /// moved to `bumped_hashes`. The element of `bumped` is then the number of these start slots.
    ///
    /// Groups are processed from left to right, but the slots of a group from right to left. The equations
    /// left out thus start at the first slots of a group, which those of the previous group have filled.
    ///
    /// `slots` is the number of slots to solve. `next_block` is the solution of the block after them.
    pub(super) fn fill<const BITS: usize>(
        &mut self,
        sorted: &SortedEquations,
        slots: usize,
        next_block: &[u32; BITS],
        bumped: &mut [u8],
        bumped_hashes: &mut Vec<u64>,
    ) {
        self.rows.clear();
        self.rows.resize(slots, 0);

        for (group, bumped) in bumped.iter_mut().enumerate() {
            let first = group * GROUP;
            for slot in (first..first + GROUP).rev() {
                if !self.add(sorted.at(slot), slot, next_block) {
                    *bumped = (slot - first + 1) as u8;
                    bumped_hashes.extend_from_slice(sorted.between(first, slot + 1));
                    break;
                }
            }
        }
    }

    /// Adds all `equations` (mixed hashes), which start at `slot`. Returns `false`, and adds none, if one of
    /// them contradicts the others.
    fn add<const BITS: usize>(&mut self, equations: &[u64], slot: usize, next_block: &[u32; BITS]) -> bool {
        self.added.clear();
        let mut redundant = 0;
        let slots_left = self.rows.len() - slot;

        for mixed in equations {
            let mut slot = slot;
            let mut row = coefficients(*mixed);

            let mut sums = pack::<BITS>(sum::<BITS>(*mixed));

            // Coefficients beyond the segment select slots that are solved already. Move them into the sum.
            if slots_left < WIDTH {
                let mut blocks = [[0; BITS]; 2];
                blocks[0] = *next_block;
                sums ^= pack::<BITS>(dot::<BITS>(blocks.as_flattened(), row >> slots_left, 0));
                row &= (1 << slots_left) - 1;
            }

            let mut row = sums << 32 | u64::from(row);

            // While the slot has a row, subtract it, and move on to the first remaining coefficient.
            while let Some(other) = self.rows.get(slot).filter(|row| **row != 0) {
                row ^= other;
                let zeros = (row as u32).trailing_zeros();
                if zeros == 32 {
                    break;
                }

                // Shift only the coefficients. The sum in the high half stays in place.
                row = row >> 32 << 32 | u64::from(row as u32 >> zeros);
                slot += zeros as usize;
            }

            if row as u32 != 0 {
                self.rows[slot] = row;
                self.added.push(slot);
            } else if row == 0 {
                // 0 = 0: the equation follows from the others.
                redundant += 1;
            } else {
                // No coefficients, but a sum: a contradiction. Undo the equations of this start.
                for slot in &self.added {
                    self.rows[*slot] = 0;
                }
                return false;
            }
        }

        self.redundant += redundant;
        true
    }

    /// Solves the rows from right to left, and writes the solution of each block to `columns`, with one word
    /// for each bit of a sum. `next_block` is the solution of the block after the segment.
    pub(super) fn solve<const BITS: usize>(&self, next_block: &[u32; BITS], columns: &mut [[u32; BITS]]) {
        // For each bit of a sum, `window` holds the last 32 solved slots, with the latest in the lowest bit.
        // A slot gets the value that makes the equation of its row hold, or 0 if it has no row.
        let mut window = *next_block;
        for (columns, rows) in columns.iter_mut().zip(self.rows.as_chunks::<WIDTH>().0).rev() {
            for row in rows.iter().rev() {
                for (column, window) in window.iter_mut().enumerate() {
                    *window <<= 1;
                    let sum = (*window & *row as u32).count_ones() ^ (row >> (32 + column)) as u32;
                    *window |= sum & 1;
                }
            }

            *columns = window;
        }
    }
}

/// Converts a sum from one byte for each of its `BITS` bits to an ordinary number.
#[inline]
fn pack<const BITS: usize>(spread: [u64; 2]) -> u64 {
    (0..BITS).fold(0, |packed, column| {
        packed | u64::from(bit(spread, column)) << column
    })
}
