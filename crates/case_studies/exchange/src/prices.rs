//! A set of prices that finds the next price in either direction in a few steps.

/// Three levels of bitmaps: a bit for each price, for 64 prices, and for 4,096 prices.
#[derive(Clone, Debug)]
pub(super) struct Prices([Box<[u64]>; 3]);

const BITS: u32 = 64;

impl Prices {
    /// An empty set for prices up to `highest`.
    pub(super) fn new(highest: u32) -> Self {
        let layer = |prices: u32| vec![0; (highest / prices) as usize + 1].into_boxed_slice();
        Self([layer(BITS), layer(BITS * BITS), layer(BITS * BITS * BITS)])
    }

    pub(super) fn insert(&mut self, price: u32) {
        let mut at = price;
        for layer in &mut self.0 {
            let word = &mut layer[(at / BITS) as usize];
            let was_empty = *word == 0;
            *word |= 1 << (at % BITS);

            if !was_empty {
                break;
            }
            at /= BITS;
        }
    }

    pub(super) fn remove(&mut self, price: u32) {
        let mut at = price;
        for layer in &mut self.0 {
            let word = &mut layer[(at / BITS) as usize];
            *word &= !(1 << (at % BITS));
            if *word != 0 {
                break;
            }
            at /= BITS;
        }
    }

    /// The lowest price in the set above `price`.
    #[inline]
    pub(super) fn above(&self, price: u32) -> Option<u32> {
        let mut at = price;
        for (number, layer) in self.0.iter().enumerate() {
            let rest = layer[(at / BITS) as usize] & (u64::MAX << (at % BITS) << 1);
            if rest != 0 {
                return Some(self.lowest(number, at / BITS * BITS + rest.trailing_zeros()));
            }
            at /= BITS;
        }

        let mut words = (at + 1..).zip(self.0[2].get(at as usize + 1..)?);
        let (word, bits) = words.find(|(_, bits)| **bits != 0)?;
        Some(self.lowest(2, word * BITS + bits.trailing_zeros()))
    }

    /// The highest price in the set below `price`.
    #[inline]
    pub(super) fn below(&self, price: u32) -> Option<u32> {
        let mut at = price;
        for (number, layer) in self.0.iter().enumerate() {
            let rest = layer[(at / BITS) as usize] & !(u64::MAX << (at % BITS));
            if rest != 0 {
                return Some(self.highest(number, at / BITS * BITS + rest.ilog2()));
            }
            at /= BITS;
        }

        let (word, bits) = (0..at).zip(&self.0[2]).rfind(|(_, bits)| **bits != 0)?;
        Some(self.highest(2, word * BITS + bits.ilog2()))
    }

    /// The lowest price that a bit of a layer covers.
    fn lowest(&self, layer: usize, bit: u32) -> u32 {
        let layers = self.0[..layer].iter().rev();
        layers.fold(bit, |at, layer| at * BITS + layer[at as usize].trailing_zeros())
    }

    fn highest(&self, layer: usize, bit: u32) -> u32 {
        let layers = self.0[..layer].iter().rev();
        layers.fold(bit, |at, layer| at * BITS + layer[at as usize].ilog2())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use testkit::SplitMix64;

    use super::*;

    #[test]
    fn neighbours_are_those_of_an_ordinary_set() {
        const HIGHEST: u32 = 1 << 20;

        let mut prices = Prices::new(HIGHEST);
        let mut set = BTreeSet::new();

        let mut random = SplitMix64(7);
        for round in 0..20_000 {
            // Far apart first, then close together.
            let spread = if round < 10_000 { HIGHEST } else { 5_000 };
            let price = random.below(u64::from(spread) + 1) as u32;
            if set.insert(price) {
                prices.insert(price);
            }

            if random.below(2) == 0 || set.len() > 20 {
                let gone = *set.iter().nth(random.below(set.len() as u64) as usize).unwrap();
                set.remove(&gone);
                prices.remove(gone);
            }

            let at = random.below(u64::from(HIGHEST) + 1) as u32;
            for at in [at, price, 0, HIGHEST] {
                assert_eq!(
                    prices.above(at),
                    set.range(at + 1..).next().copied(),
                    "above {at}"
                );

                assert_eq!(
                    prices.below(at),
                    set.range(..at).next_back().copied(),
                    "below {at}"
                );
            }
        }
    }
}
