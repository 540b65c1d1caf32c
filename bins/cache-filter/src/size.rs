//! Turns the flags for the size of the filter (bits, false-positive rate or memory) into a `Plan`: the number
//! of keys, the bits for each, and the *positions* that a key sets, one for each hash function.

use bench::__private::format::{grouped, parse_count};
use filters::{Kind, MAX_BITS, Plan};

use crate::{Args, filter_name::FilterName};

const DEFAULT_BITS: f64 = 10.0;
const DEFAULT_POSITIONS: u32 = 7;

/// A size that applies to any number of keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    basis: SizeBasis,
    positions: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
enum SizeBasis {
    /// The bits for each key.
    Bits(f64),
    /// The bits of the whole filter.
    TotalBits(u64),
    /// The false-positive rate.
    Rate(f64),
    /// The memory in bytes, and the number of bits in each position.
    Memory { bytes: u64, bits_per_position: u64 },
}

impl Size {
    /// The plan for `items` keys.
    ///
    /// # Errors
    ///
    /// Returns an error that names the flag that cannot be satisfied.
    pub(crate) fn plan(self, items: u64) -> Result<Plan, String> {
        // Except for a rate, each basis becomes a number of bits for each key. `flag` is for error messages.
        let mut items = items;
        let (flag, bits) = match self.basis {
            SizeBasis::Rate(rate) => {
                return Plan::for_rate(items, rate).map_err(|error| format!("--fpr {rate}: {error}"));
            }
            SizeBasis::Memory {
                bytes,
                bits_per_position,
            } => ("--memory", bits_per_key(bytes / bits_per_position, items)?),
            SizeBasis::Bits(bits) => ("--bits", bits),
            SizeBasis::TotalBits(total) => {
                // A plan has 1 to `MAX_BITS` bits for each key. Beyond that, plan for more or fewer keys.
                items = items.clamp(total.div_ceil(MAX_BITS as u64), total);
                ("--total-bits", total as f64 / items as f64)
            }
        };

        let plan = Plan::for_bits(items, bits).map_err(|error| format!("{flag}: {error}"))?;
        match self.positions {
            Some(positions) => plan
                .with_positions(positions)
                .map_err(|error| format!("--positions: {error}")),
            None => Ok(plan),
        }
    }
}

impl Args {
    pub(crate) fn size(&self) -> Size {
        let flags = &self.filter;
        // A counting filter has four bits in each position, and the others have one.
        let bits_per_position = if flags.filter == FilterName::Local(Kind::Counting) {
            4
        } else {
            1
        };

        let basis = if let Some(rate) = flags.fpr {
            SizeBasis::Rate(rate)
        } else if let Some(bytes) = flags.memory {
            SizeBasis::Memory {
                bytes,
                bits_per_position,
            }
        } else if let Some(total_bits) = flags.total_bits {
            SizeBasis::TotalBits(total_bits)
        } else {
            SizeBasis::Bits(flags.bits.unwrap_or(DEFAULT_BITS))
        };

        // With an explicit size, the plan chooses the best number of positions.
        let has_explicit_size = flags.memory.is_some() || flags.bits.is_some() || flags.total_bits.is_some();
        let default_positions = (!has_explicit_size).then_some(DEFAULT_POSITIONS);

        Size {
            basis,
            positions: flags.positions.or(default_positions),
        }
    }

    /// The plan for `items` keys.
    ///
    /// # Errors
    ///
    /// The errors of [`Size::plan`].
    pub(crate) fn plan(&self, items: u64) -> Result<Plan, String> {
        self.size().plan(items)
    }

    /// The number of keys that the filter is planned for from the start: the existing rows, and those that
    /// the run will insert.
    pub(crate) fn planned_keys(&self) -> u64 {
        self.rows.items + self.expected_inserts()
    }

    /// An estimate of the rows that the run inserts: 5 % above the mean, and at least 1,000 if it writes at
    /// all.
    pub(crate) fn expected_inserts(&self) -> u64 {
        if self.rows.writes <= 0.0 {
            return 0;
        }

        // The number of inserts in a run that is limited by time is unknown, so assume 10 million requests.
        let requests = if self.run.duration.is_some() {
            10_000_000
        } else {
            self.run.requests
        };

        let mean_inserts = requests as f64 * self.rows.writes;
        ((mean_inserts * 1.05).ceil() as u64).max(1_000)
    }
}

/// The bits per key of a filter of `bytes` for `items` keys.
fn bits_per_key(bytes: u64, items: u64) -> Result<f64, String> {
    let bits = bytes as f64 * 8.0 / items as f64;
    if bits > MAX_BITS {
        let min_items = (bytes as f64 * 8.0 / MAX_BITS).ceil() as u64;
        return Err(format!(
            "--memory: {} bytes are {bits:.0} bits for each of {} keys, and more than {MAX_BITS} have no effect with 64-bit hashes; use --items {min_items} or more, or less memory",
            grouped(bytes),
            grouped(items)
        ));
    }

    // A table consists of whole 64-bit words. Subtract half a bit, so that rounding does not add another.
    let table_bits = bytes / 8 * 64;
    Ok((table_bits as f64 - 0.5) / items as f64)
}

/// Parses sizes such as `95MB`, `64MiB` and `500kB`.
pub(crate) fn parse_bytes(text: &str) -> Result<u64, String> {
    const UNITS: [(&str, u64); 7] = [
        ("GiB", 1 << 30),
        ("MiB", 1 << 20),
        ("KiB", 1 << 10),
        ("GB", 1_000_000_000),
        ("MB", 1_000_000),
        ("kB", 1_000),
        ("B", 1),
    ];

    let invalid = || format!("{text:?} is not a size; write it like 95MB or 64MiB");
    let (number, unit) = UNITS
        .iter()
        .find_map(|(name, unit)| Some((text.strip_suffix(name)?, *unit)))
        .ok_or_else(invalid)?;

    // The smallest table is one word of 8 bytes.
    let bytes = parse_count(number)?.checked_mul(unit).filter(|bytes| *bytes >= 8);
    bytes.ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        assert_eq!(parse_bytes("95MB"), Ok(95_000_000));
        assert_eq!(parse_bytes("64MiB"), Ok(64 << 20));
        for invalid in ["95", "MB", "-1MB", "7B", "95 megabytes"] {
            assert!(parse_bytes(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_table_stays_within_the_given_memory() {
        let bits = bits_per_key(95_000_000, 31_000_000).unwrap();
        // The size in bytes, in whole 64-bit words.
        let table = Plan::for_bits(31_000_000, bits)
            .unwrap()
            .total_bits()
            .div_ceil(64)
            * 8;

        assert!((94_999_980..=95_000_000).contains(&table), "{table}");
        // These are 76 bits for each key. The error names the number of keys that has 64 bits each.
        let error = bits_per_key(95_000_000, 10_000_000).unwrap_err();
        assert!(error.contains("11875000"), "{error}");
    }
}
