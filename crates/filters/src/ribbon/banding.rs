//! Gaussian elimination for a Ribbon filter, over bits (addition is exclusive or). The solution has `BITS`
//! bits for each slot.
//!
//! Each key, given by its scrambled (*mixed*) hash, is an equation: 32 coefficients that begin at a start *slot*,
//! and the *sum* that the selected slots must have. Equations are reduced until each slot has at most one row
//! that begins there, and then solved by back substitution. Equations that contradict others are *bumped* to
//! the next layer of the filter. A *group* is 64 slots, a *block* is 32, and a *segment* is the range of
//! slots that is solved at once.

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
    /// The slots of the rows that the current call of `try_add` has added, so that it can undo them.
    added_slots: Vec<usize>,
    /// The number of equations that follow from others. Most are duplicates.
    pub(super) redundant: usize,
}

impl Band {
    /// Adds the equations of `sorted`, group by group. `bump_limits` has one element for each group.
    ///
    /// If an equation contradicts the others, all equations of its group that start at or before its slot are
    /// moved to `bumped_hashes`. The element of `bump_limits` is then the number of these start slots.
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
        bump_limits: &mut [u8],
        bumped_hashes: &mut Vec<u64>,
    ) {
        self.rows.clear();
        self.rows.resize(slots, 0);

        for (group, bump_limit) in bump_limits.iter_mut().enumerate() {
            let group_start = group * GROUP;
            for slot in (group_start..group_start + GROUP).rev() {
                if !self.try_add(sorted.at(slot), slot, next_block) {
                    *bump_limit = (slot - group_start + 1) as u8;
                    bumped_hashes.extend_from_slice(sorted.between(group_start, slot + 1));
                    break;
                }
            }
        }
    }

    /// Adds all `equations` (mixed hashes), which start at `start_slot`. Returns `false`, and adds none, if
    /// one of them contradicts the others.
    fn try_add<const BITS: usize>(
        &mut self,
        equations: &[u64],
        start_slot: usize,
        next_block: &[u32; BITS],
    ) -> bool {
        self.added_slots.clear();
        let mut redundant = 0;
        let slots_left = self.rows.len() - start_slot;

        for mixed in equations {
            let mut slot = start_slot;
            let mut row = new_row(*mixed, slots_left, next_block);

            // While the slot has a row, subtract it, and move on to the first remaining coefficient.
            while let Some(pivot_row) = self.rows.get(slot).filter(|row| **row != 0) {
                row ^= pivot_row;
                let distance = coefficients_of(row).trailing_zeros();
                if distance == u32::BITS {
                    // No coefficient is left.
                    break;
                }

                row = make_row(coefficients_of(row) >> distance, sum_of(row));
                slot += distance as usize;
            }

            if coefficients_of(row) != 0 {
                self.rows[slot] = row;
                self.added_slots.push(slot);
            } else if row == 0 {
                // 0 = 0: the equation follows from the others.
                redundant += 1;
            } else {
                // No coefficients, but a sum: a contradiction. Undo the equations of this start.
                for slot in &self.added_slots {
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
        let (row_blocks, _) = self.rows.as_chunks::<WIDTH>();
        for (block, rows) in columns.iter_mut().zip(row_blocks).rev() {
            for row in rows.iter().rev() {
                for (column, window) in window.iter_mut().enumerate() {
                    *window <<= 1;
                    let selected_ones = (*window & coefficients_of(*row)).count_ones();
                    let required_parity = (sum_of(*row) >> column) as u32;
                    *window |= (selected_ones ^ required_parity) & 1;
                }
            }

            *block = window;
        }
    }
}

/// Returns the row for the equation of a key, which starts `slots_left` slots before the end of the segment.
#[inline(always)]
fn new_row<const BITS: usize>(mixed: u64, slots_left: usize, next_block: &[u32; BITS]) -> u64 {
    let mut coefficients = coefficients(mixed);
    let mut sum = pack::<BITS>(sum::<BITS>(mixed));

    // Coefficients beyond the segment select slots that are solved already. Move their values into the sum.
    if slots_left < WIDTH {
        // `dot` reads two adjacent blocks. At offset 0, the coefficients select only from the first.
        let blocks = [*next_block, [0; BITS]];
        let solved_part = dot::<BITS>(blocks.as_flattened(), coefficients >> slots_left, 0);
        sum ^= pack::<BITS>(solved_part);
        coefficients &= (1 << slots_left) - 1;
    }

    make_row(coefficients, sum)
}

#[inline(always)]
fn make_row(coefficients: u32, sum: u64) -> u64 {
    (sum << 32) | u64::from(coefficients)
}

#[inline(always)]
const fn coefficients_of(row: u64) -> u32 {
    row as u32
}

#[inline(always)]
const fn sum_of(row: u64) -> u64 {
    row >> 32
}

/// Converts a sum from one byte for each of its `BITS` bits to an ordinary number.
#[inline]
fn pack<const BITS: usize>(spread: [u64; 2]) -> u64 {
    (0..BITS).fold(0, |packed, column| {
        packed | u64::from(bit(spread, column)) << column
    })
}
