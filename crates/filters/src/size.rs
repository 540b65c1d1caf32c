//! The size that each kind of filter needs for the false-positive rate of a plan. The *positions* of a plan
//! are the number of bits that one key sets.

use backends::Result;

use crate::{Kind, Plan, lines::BITS as BLOCK_BITS, plan::invalid, rate};

/// A plan keeps its size if the rate is at most this many times the planned one. Rounding the number of
/// positions to an integer already raises the rate a little.
const TOLERANCE: f64 = 1.01;
/// The size up to which a table may have any number of bits per key: 1 MiB.
const SMALL_TABLE_BITS: u64 = 8 << 20;

impl Plan {
    /// Returns the number of bits in the table of a `kind` that accepts new keys. For a plan with a rate,
    /// these are as many as the kind needs for it.
    pub(crate) fn table_bits(&self, kind: Kind) -> Result<u64> {
        let Some(target_rate) = self.rate() else {
            return Ok(self.total_bits());
        };

        if self.rate_with(kind, self.total_bits()) <= target_rate * TOLERANCE {
            return Ok(self.total_bits());
        }

        // The search is bounded by the largest table that is still reasonable. An `RFilter` sets only one bit
        // for each key, and so needs about `1 / rate` bits per key.
        let max_bits_per_key = if kind == Kind::RFilter { 1_024 } else { 128 };
        let mut enough_bits = (self.items() * max_bits_per_key).max(SMALL_TABLE_BITS);

        let lowest_rate = self.rate_with(kind, enough_bits);
        if lowest_rate > target_rate {
            return Err(invalid(format!(
                "a {kind} filter of {} keys cannot have a rate of {target_rate:e}: even with {} bits per key, its rate is {lowest_rate:.1e}",
                self.items(),
                enough_bits / self.items(),
            )));
        }

        // A binary search for the smallest size that reaches the rate.
        let mut too_few_bits = self.total_bits();
        while too_few_bits + 1 < enough_bits {
            let middle = too_few_bits.midpoint(enough_bits);
            if self.rate_with(kind, middle) <= target_rate {
                enough_bits = middle;
            } else {
                too_few_bits = middle;
            }
        }

        Ok(enough_bits)
    }

    /// Refuses a `kind` whose rate is fixed, and above that of the plan.
    pub(crate) fn check_fixed_rate(&self, kind: Kind) -> Result<()> {
        let fixed_rate = match kind {
            Kind::Fuse8 => 1.0 / 256.0,
            Kind::Fuse16 => 1.0 / 65_536.0,
            _ => return Ok(()),
        };

        match self.rate() {
            Some(target_rate) if fixed_rate > target_rate * TOLERANCE => Err(invalid(format!(
                "a {kind} filter cannot have a rate of {target_rate:e}: its false-positive rate is fixed at {fixed_rate:.1e}"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the rate of a table of `bits` bits that has all planned keys.
    fn rate_with(&self, kind: Kind, bits: u64) -> f64 {
        let items = self.items();
        let blocks = bits.div_ceil(BLOCK_BITS);

        match kind {
            Kind::Blocked => rate::blocked(blocks, items, self.positions()),
            Kind::Split => {
                // Within a block, only 32 bits of the hash distinguish keys.
                let keys_per_block = items as f64 / blocks as f64;
                let collision_rate = keys_per_block / 2f64.powi(32);
                rate::split(blocks, items) + collision_rate
            }
            Kind::RFilter => rate::bloom(bits, items, 1),
            // `Bloom` and `Counting`. The static kinds are not sized here.
            _ => rate::bloom(bits, items, self.positions()) + double_hashing_penalty(bits, items),
        }
    }
}

/// Returns what double hashing adds to the rate of a Bloom filter. All positions of a key follow from a start
/// and a step, so an absent key shares most of them with one of `items` keys at a rate in the order of
/// `items / bits^2` (Dillinger and Manolios, 2004). This matters for small tables with low rates.
fn double_hashing_penalty(bits: u64, items: u64) -> f64 {
    let bits = bits as f64;
    let words = (bits / 64.0).max(1.0);

    // In simulations, the factor is 4 for a single word, and below 0.3 for larger tables with rates below
    // 10^-5.
    (0.5 + 4.0 / (words * words)) * items as f64 / (bits * bits)
}
