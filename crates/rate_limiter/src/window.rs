//! Windows of the clock, which begin at multiples of their period.

use crate::rule::MAX_TIME;

/// The period of a window. It finds the window of a time without a division, which takes longer than a whole
/// decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    micros: u64,
    /// `2^shift / micros`, rounded up. Multiplied by a time up to `MAX_TIME` and shifted back, it gives the
    /// exact quotient (Granlund and Montgomery, 1994).
    factor: u64,
    shift: u32,
}

impl Period {
    /// The number of bits of a time.
    const TIME_BITS: u32 = u64::BITS - MAX_TIME.leading_zeros();

    /// `micros` must be from 1 to `MAX_TIME`.
    pub(crate) const fn new(micros: u64) -> Self {
        let log2_rounded_up = u64::BITS - (micros - 1).leading_zeros();
        let shift = Self::TIME_BITS + log2_rounded_up;
        let factor = (1_u128 << shift).div_ceil(micros as u128) as u64;

        Self {
            micros,
            factor,
            shift,
        }
    }

    /// Microseconds.
    #[inline]
    pub(crate) const fn micros(self) -> u64 {
        self.micros
    }

    /// The end of the window that contains `now`, which is at most `MAX_TIME`.
    #[inline]
    pub(crate) const fn end(self, now: u64) -> u64 {
        // Equal to `now / micros`.
        let windows = (now as u128 * self.factor as u128) >> self.shift;
        (windows as u64 + 1) * self.micros
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_window_equals_that_found_by_division() {
        let mut random = 1_u64;
        let mut next = |bits: u32| {
            // Knuth's linear congruential generator.
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (random >> 1) % (1 << bits)
        };

        // Periods of every magnitude up to the 55 bits of a time.
        for bits in 0..55 {
            for _ in 0..2_000 {
                let micros = next(bits) + 1;
                let period = Period::new(micros);
                let random = next(55);

                // The start of a window, and the instant before it, are where rounding would go wrong.
                let multiple = random - random % micros;
                for now in [random, multiple, multiple.saturating_sub(1), 0, MAX_TIME] {
                    assert_eq!(
                        period.end(now),
                        now - now % micros + micros,
                        "{now} in windows of {micros}"
                    );
                }
            }
        }
    }
}
