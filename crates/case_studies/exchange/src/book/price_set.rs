//! A set of prices that finds the next price in either direction in a few steps.
//!
//! It is a bitmap in three layers. Layer 0 has a bit for each price. Each bit of a higher layer says whether
//! one word of the layer below has any bit set, so a search skips 64 or 4,096 empty prices at once.

/// The prices that have orders. It takes one bit for each price up to the highest one that was inserted.
#[derive(Clone, Debug, Default)]
pub(super) struct PriceSet {
    layers: [Vec<u64>; 3],
}

/// The bits in a word.
pub(super) const BITS: u32 = u64::BITS;
/// The index of the top layer.
const TOP: usize = 2;

impl PriceSet {
    #[inline]
    pub(super) fn insert(&mut self, price: u32) {
        if (price / BITS) as usize >= self.layers[0].len() {
            self.grow(price);
        }

        // Set the bit in each layer, up to the first word that already had one: the layers above know of that
        // word.
        let mut bit = price;
        for layer in &mut self.layers {
            let word = &mut layer[(bit / BITS) as usize];
            let was_empty = *word == 0;
            *word |= 1 << (bit % BITS);
            if !was_empty {
                break;
            }

            bit /= BITS;
        }
    }

    /// Removes a price of the set. Returns whether it was the last one of the 64 prices in its word.
    #[inline]
    pub(super) fn remove(&mut self, price: u32) -> bool {
        // Clear the bit in each layer, up to the first word that still has others.
        let mut bit = price;
        for (depth, layer) in self.layers.iter_mut().enumerate() {
            let word = &mut layer[(bit / BITS) as usize];
            *word &= !(1 << (bit % BITS));
            if *word != 0 {
                // A higher layer is reached only if the word of the price has become empty.
                return depth > 0;
            }

            bit /= BITS;
        }

        true
    }

    /// The lowest price in the set above `price`. The argument must not exceed the highest price that was
    /// ever inserted, because the layers end there.
    #[inline]
    pub(super) fn above(&self, price: u32) -> Option<u32> {
        // Climb until a word has a set bit after the current one, and descend from that bit.
        let mut bit = price;
        for (depth, layer) in self.layers.iter().enumerate() {
            let word_index = bit / BITS;
            let higher_bits = layer[word_index as usize] & mask_above(bit);
            if higher_bits != 0 {
                return Some(self.lowest_under(depth, word_index * BITS + higher_bits.trailing_zeros()));
            }

            bit = word_index;
        }

        // No layer summarizes the top one, so its remaining words are scanned.
        let first_word = bit + 1;
        let later_words = self.layers[TOP].get(first_word as usize..)?;
        let (word_index, bits) = (first_word..).zip(later_words).find(|(_, bits)| **bits != 0)?;
        Some(self.lowest_under(TOP, word_index * BITS + bits.trailing_zeros()))
    }

    /// The highest price in the set below `price`. The argument has the same limit as for `above`.
    #[inline]
    pub(super) fn below(&self, price: u32) -> Option<u32> {
        // Climb until a word has a set bit before the current one. `ilog2` is the index of the highest set
        // bit.
        let mut bit = price;
        for (depth, layer) in self.layers.iter().enumerate() {
            let word_index = bit / BITS;
            let lower_bits = layer[word_index as usize] & mask_below(bit);
            if lower_bits != 0 {
                return Some(self.highest_under(depth, word_index * BITS + lower_bits.ilog2()));
            }

            bit = word_index;
        }

        // No layer summarizes the top one, so its earlier words are scanned.
        let mut earlier_words = (0..bit).zip(&self.layers[TOP]);
        let (word_index, bits) = earlier_words.rfind(|(_, bits)| **bits != 0)?;
        Some(self.highest_under(TOP, word_index * BITS + bits.ilog2()))
    }

    /// Descends from a set bit of the layer `depth` to the lowest price that it covers.
    fn lowest_under(&self, depth: usize, mut bit: u32) -> u32 {
        for layer in self.layers[..depth].iter().rev() {
            bit = bit * BITS + layer[bit as usize].trailing_zeros();
        }
        bit
    }

    /// Descends from a set bit of the layer `depth` to the highest price that it covers.
    fn highest_under(&self, depth: usize, mut bit: u32) -> u32 {
        for layer in self.layers[..depth].iter().rev() {
            bit = bit * BITS + layer[bit as usize].ilog2();
        }
        bit
    }

    /// Extends all layers so that they cover `price`.
    #[cold]
    fn grow(&mut self, price: u32) {
        let mut last_word = price;
        for layer in &mut self.layers {
            last_word /= BITS;
            layer.resize(last_word as usize + 1, 0);
        }
    }
}

/// The bits of a word that are above `bit`, which is an index into the whole layer.
#[inline]
const fn mask_above(bit: u32) -> u64 {
    // Two shifts avoid an overflow at bit 63.
    u64::MAX << (bit % BITS) << 1
}

/// The bits of a word that are below `bit`, which is an index into the whole layer.
#[inline]
const fn mask_below(bit: u32) -> u64 {
    !(u64::MAX << (bit % BITS))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use testkit::SplitMix64;

    use super::*;

    #[test]
    fn neighbours_are_those_of_an_ordinary_set() {
        const MAX_PRICE: u32 = 1 << 20;

        let mut prices = PriceSet::default();
        // Grow the layers to their full size, so that any price up to the maximum may be probed.
        prices.insert(MAX_PRICE);
        prices.remove(MAX_PRICE);

        let mut set = BTreeSet::new();

        let mut random = SplitMix64(7);
        for round in 0..20_000 {
            // Far apart first, then close together.
            let spread = if round < 10_000 { MAX_PRICE } else { 5_000 };
            let price = random.below(u64::from(spread) + 1) as u32;
            if set.insert(price) {
                prices.insert(price);
            }

            // Keep the set small, so that searches have to cross empty words.
            if random.below(2) == 0 || set.len() > 20 {
                let gone = *set.iter().nth(random.below(set.len() as u64) as usize).unwrap();
                set.remove(&gone);
                let is_word_empty = !set.iter().any(|other| other / BITS == gone / BITS);
                assert_eq!(prices.remove(gone), is_word_empty);
            }

            let probe = random.below(u64::from(MAX_PRICE) + 1) as u32;
            for probe in [probe, price, 0, MAX_PRICE] {
                assert_eq!(
                    prices.above(probe),
                    set.range(probe + 1..).next().copied(),
                    "above {probe}"
                );

                assert_eq!(
                    prices.below(probe),
                    set.range(..probe).next_back().copied(),
                    "below {probe}"
                );
            }
        }
    }
}
