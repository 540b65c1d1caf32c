//! [`Plan`], which sizes a filter: the number of keys, the bits per key, and the number of *positions* (the
//! bits that each key sets, called k in the literature).

use backends::{Error, ErrorKind, Result};

/// The size of a filter: how many keys it should hold, and how many bits it uses per key.
///
/// ```
/// use filters::Plan;
///
/// # fn main() -> backends::Result<()> {
/// let by_rate = Plan::for_rate(10_000_000, 0.01)?; // 9.59 bits a key, 7 positions
/// let by_bits = Plan::for_bits(10_000_000, 10.0)?.with_positions(7)?;
/// assert_eq!(by_rate.positions(), by_bits.positions());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Plan {
    items: u64,
    bits: f64,
    positions: u32,
    rate: Option<f64>,
}

/// The maximum number of positions, which is how many bits a Bloom filter sets for each key.
///
/// This number is optimal for a filter with 46 bits per key. Larger filters gain little unless they have very few
/// keys, because most of their false positives come from collisions of the 64-bit hashes.
pub const MAX_POSITIONS: u32 = 32;
/// The maximum number of bits per key.
pub const MAX_BITS: f64 = 64.0;

impl Plan {
    /// Creates a plan for a filter that has the false-positive rate `rate` when it holds `items` keys. The
    /// plan has `log2(1/rate) / ln 2` bits per key (Bloom, 1970), and the optimal number of positions.
    ///
    /// Blocked filters and small tables need more bits for the same rate, and allocate them automatically. A filter
    /// may grow to 128 bits per key or to 1 MiB in total, whichever is larger. If that is not enough to reach the
    /// rate, building the filter fails. For an [`RFilter`](crate::RFilter), the limit per key is 1,024 bits.
    ///
    /// For an exact size, use [`for_bits`](Self::for_bits).
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if `items` is zero, if `rate` is not between 0 and 1, or if it is too
    /// low for 64-bit hashes. Hash collisions alone cause a false-positive rate of `items / 2^64`, and `rate` must
    /// be at least 16 times that.
    pub fn for_rate(items: u64, rate: f64) -> Result<Self> {
        if !(rate > 0.0 && rate < 1.0) {
            return Err(invalid(format!(
                "a false-positive rate must be between 0 and 1, not {rate}"
            )));
        }

        // Collisions of whole hashes may account for at most a sixteenth of the rate.
        let collision_rate = items as f64 / 2f64.powi(64);
        if rate < collision_rate * 16.0 {
            return Err(invalid(format!(
                "a rate of {rate:e} is too low for {items} keys: the 64-bit hashes alone collide at a rate of {collision_rate:e}"
            )));
        }

        // A high rate needs less than one bit per key, which `for_bits` would reject.
        let bits = -rate.log2() / std::f64::consts::LN_2;
        let plan = Self::for_bits(items, bits.max(1.0))?;
        let plan = Self {
            rate: Some(rate),
            ..plan
        };

        // The best number of positions for a rate is `log2(1/rate)`.
        plan.with_positions(round_positions(-rate.log2()))
    }

    /// Creates a plan with `bits` bits per key, and the best number of positions for them.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if `items` is zero, or if `bits` is less than 1 or more than [`MAX_BITS`].
    pub fn for_bits(items: u64, bits: f64) -> Result<Self> {
        if items == 0 {
            return Err(invalid(
                "a filter must be planned for at least one key".to_owned(),
            ));
        }

        if !(1.0..=MAX_BITS).contains(&bits) {
            return Err(invalid(format!(
                "bits per key must be from 1 to {MAX_BITS}, not {bits}"
            )));
        }

        if items as f64 * bits > 2f64.powi(48) {
            return Err(invalid(format!(
                "a filter for {items} keys at {bits} bits per key would exceed the maximum size of 2^48 bits"
            )));
        }

        let positions = round_positions(bits * std::f64::consts::LN_2);
        Ok(Self {
            items,
            bits,
            positions,
            rate: None,
        })
    }

    /// Sets the number of positions, which is how many bits a Bloom filter sets for each key.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if `positions` is zero or more than [`MAX_POSITIONS`].
    pub fn with_positions(self, positions: u32) -> Result<Self> {
        if !(1..=MAX_POSITIONS).contains(&positions) {
            return Err(invalid(format!(
                "positions per key must be from 1 to {MAX_POSITIONS}, not {positions}"
            )));
        }
        Ok(Self { positions, ..self })
    }

    /// Returns the number of keys that the filter is sized for.
    #[must_use]
    pub const fn items(&self) -> u64 {
        self.items
    }

    /// Returns the number of bits per key.
    #[must_use]
    pub const fn bits(&self) -> f64 {
        self.bits
    }

    /// Returns the number of positions per key, which is how many bits a Bloom filter sets for it.
    #[must_use]
    pub const fn positions(&self) -> u32 {
        self.positions
    }

    /// Returns the rate for which the plan was created, if any.
    pub(crate) const fn rate(&self) -> Option<f64> {
        self.rate
    }

    /// Returns the total number of bits.
    #[must_use]
    pub fn total_bits(&self) -> u64 {
        (self.items as f64 * self.bits).ceil() as u64
    }
}

/// Returns the valid number of positions that is closest to `optimum`.
fn round_positions(optimum: f64) -> u32 {
    optimum.round().clamp(1.0, f64::from(MAX_POSITIONS)) as u32
}

pub(crate) fn invalid(message: String) -> Error {
    Error::new(ErrorKind::Invalid, "memory", "plan", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_that_cannot_work_are_refused() {
        // 1e-12 is too close to the rate at which 64-bit hashes collide with ten million keys.
        for rate in [0.0, 1.0, -0.5, f64::NAN, 1e-12] {
            assert!(Plan::for_rate(10_000_000, rate).is_err(), "{rate}");
        }

        assert!(Plan::for_rate(0, 0.01).is_err() && Plan::for_bits(u64::MAX, 10.0).is_err());
        for bits in [0.5, 65.0, f64::NAN, f64::INFINITY] {
            assert!(Plan::for_bits(100, bits).is_err(), "{bits}");
        }

        let plan = Plan::for_bits(100, 10.0).unwrap();
        assert!(plan.with_positions(0).is_err() && plan.with_positions(33).is_err());
    }

    #[test]
    fn a_rate_gives_the_usual_size() {
        let plan = Plan::for_rate(1_000_000, 0.01).unwrap();
        assert!((plan.bits() - 9.585).abs() < 0.01, "{}", plan.bits());
        assert_eq!(plan.positions(), 7);
    }
}
