//! Distributions of keys: which client, row or account the next request is for.

use std::{error, fmt, str::FromStr};

use backends::{__private::quote, RetryClass};

use crate::{Rng, format::name_and_numbers, zipf::Zipf};

/// The distribution of keys, written as `uniform`, `zipf:0.99` or `hotspot:0.1:0.9`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum KeyDistribution {
    /// Every key is equally likely.
    Uniform,
    /// The key of rank r with a probability proportional to 1 / r^exponent.
    Zipf {
        /// 0.99 in the Yahoo! Cloud Serving Benchmark (Cooper et al., SoCC 2010).
        exponent: f64,
    },
    /// The first `fraction` of the keys gets `share` of the operations, evenly distributed.
    Hotspot {
        /// The fraction of the keys that is hot, from 0 to 1.
        fraction: f64,
        /// The share of operations on hot keys, from 0 to 1.
        share: f64,
    },
}

/// Chooses keys from 0 to `count - 1`; lower numbers are hotter.
#[derive(Clone, Debug)]
pub struct Keys {
    count: u64,
    chooser: Chooser,
}

#[derive(Clone, Debug)]
enum Chooser {
    Uniform,
    Zipf(Zipf),
    Hotspot { hot_keys: u64, share: f64 },
}

impl Keys {
    /// Chooses among `count` keys.
    ///
    /// # Errors
    ///
    /// Returns an error if `count` is zero or above 2^40.
    pub fn new(count: u64, distribution: KeyDistribution) -> Result<Self, KeysError> {
        if count == 0 || count > 1 << 40 {
            return Err(KeysError(format!("{count} keys; use from 1 to 2^40")));
        }

        let chooser = match distribution {
            KeyDistribution::Uniform => Chooser::Uniform,
            KeyDistribution::Zipf { exponent } => Chooser::Zipf(Zipf::new(count, exponent)),
            KeyDistribution::Hotspot { fraction, share } => {
                let hot_keys = (count as f64 * fraction).ceil().clamp(1.0, count as f64) as u64;
                Chooser::Hotspot { hot_keys, share }
            }
        };

        Ok(Self { count, chooser })
    }

    /// The number of keys.
    #[must_use]
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// The next key.
    #[inline]
    pub fn choose(&self, rng: &mut Rng) -> u64 {
        match &self.chooser {
            Chooser::Uniform => rng.below(self.count),
            // Ranks count from 1, and keys from 0.
            Chooser::Zipf(zipf) => zipf.sample(rng) - 1,
            Chooser::Hotspot { hot_keys, share } => {
                let cold_keys = self.count - hot_keys;
                if cold_keys == 0 || rng.unit() < *share {
                    rng.below(*hot_keys)
                } else {
                    hot_keys + rng.below(cold_keys)
                }
            }
        }
    }
}

impl FromStr for KeyDistribution {
    type Err = KeysError;

    fn from_str(text: &str) -> Result<Self, KeysError> {
        let (name, numbers) = name_and_numbers(text);

        match (name.as_str(), numbers.as_slice()) {
            ("uniform", []) => Ok(Self::Uniform),
            ("zipf", []) => Ok(Self::Zipf { exponent: 0.99 }),
            ("zipf", &[exponent]) if (0.0..=10.0).contains(&exponent) => Ok(Self::Zipf { exponent }),
            ("hotspot", []) => Ok(Self::Hotspot {
                fraction: 0.1,
                share: 0.9,
            }),
            ("hotspot", &[fraction, share])
                if (0.0..=1.0).contains(&fraction) && (0.0..=1.0).contains(&share) =>
            {
                Ok(Self::Hotspot { fraction, share })
            }
            _ => Err(KeysError(format!(
                "{} is not a key distribution; use uniform, zipf:EXPONENT (0 to 10) or hotspot:FRACTION:SHARE (0 to 1 each)",
                quote(text)
            ))),
        }
    }
}

impl fmt::Display for KeyDistribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uniform => f.write_str("uniform"),
            Self::Zipf { exponent } => write!(f, "zipf:{exponent}"),
            Self::Hotspot { fraction, share } => write!(f, "hotspot:{fraction}:{share}"),
        }
    }
}

/// The error for an invalid distribution or number of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeysError(String);

impl fmt::Display for KeysError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl error::Error for KeysError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&RetryClass::Permanent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often each of `keys` keys is chosen in `draws` draws.
    fn counts(distribution: &str, keys: u64, draws: u64) -> Vec<u64> {
        let keys = Keys::new(keys, distribution.parse().unwrap()).unwrap();
        let mut counts = vec![0; usize::try_from(keys.count()).unwrap()];
        for index in 0..draws {
            counts[usize::try_from(keys.choose(&mut Rng::new(7, index))).unwrap()] += 1;
        }
        counts
    }

    #[test]
    fn uniform_gives_every_key_its_share() {
        for count in counts("uniform", 10, 100_000) {
            assert!((9_500..10_500).contains(&count), "{count}");
        }
    }

    #[test]
    fn zipf_follows_the_ranks() {
        let counts = counts("zipf:1", 1_000, 1_000_000);
        // The first key gets 1 / (1 + 1/2 + ... + 1/1000) = 13.4 % of the draws, and the second half of that.
        assert!((132_000..135_500).contains(&counts[0]), "{}", counts[0]);
        assert!((65_500..68_500).contains(&counts[1]), "{}", counts[1]);
    }

    #[test]
    fn hotspot_gives_a_tenth_of_the_keys_nine_tenths_of_the_draws() {
        let hot_keys: u64 = counts("hotspot:0.1:0.9", 100, 100_000)[..10].iter().sum();
        assert!((89_000..91_000).contains(&hot_keys), "{hot_keys}");
    }

    #[test]
    fn invalid_distributions_are_refused_with_the_valid_choices() {
        for text in [
            "zipf:-1",
            "zipf:x",
            "hotspot:2:0.5",
            "hot",
            "",
            "uniform:1",
            "zipf:nan",
        ] {
            let error = text.parse::<KeyDistribution>().unwrap_err();
            assert!(error.to_string().contains("uniform, zipf"), "{error}");
        }

        assert!(Keys::new(0, KeyDistribution::Uniform).is_err());
    }
}
