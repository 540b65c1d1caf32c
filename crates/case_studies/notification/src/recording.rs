//! A provider that only records messages.

use std::{collections::VecDeque, future::pending, str::FromStr};

use backends::{Error, Result};
use parking_lot::Mutex;

use super::{
    backoff::mix,
    invalid,
    provider::{BoxFuture, Letter, Outcome, Provider, Staff},
};

/// Records messages instead of sending them, and fails as often as configured: for tests, trials and
/// measurements.
///
/// Whether an attempt fails depends only on the seed, the message and the number of the attempt.
#[derive(Debug, Default)]
pub struct Recording {
    faults: Faults,
    keeps: usize,
    letters: Mutex<VecDeque<Letter>>,
}

/// The ways in which an attempt can fail, each as a share in parts per million.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Decides which attempts fail.
    pub seed: u64,
    /// The provider refuses the message for now.
    pub later: u32,
    /// The connection breaks after the message has arrived.
    pub unknown: u32,
    /// No answer comes.
    pub hang: u32,
    /// The provider refuses the message for good.
    pub refused: u32,
    /// The address no longer exists.
    pub gone: u32,
}

impl FromStr for Faults {
    type Err = Error;

    /// Reads `later 10%, refused 0.1%`.
    fn from_str(text: &str) -> Result<Self> {
        let mut faults = Self::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let wrong = || {
                invalid(
                    "parse",
                    format!(
                        "{part:?} is not a fault like \"later 10%\"; the faults are later, unknown, hang, refused, gone"
                    ),
                )
            };

            let (name, share) = part.split_once(' ').ok_or_else(wrong)?;
            let share = share
                .trim()
                .strip_suffix('%')
                .and_then(|share| share.trim().parse::<f64>().ok());
            let share = share
                .filter(|share| (0.0..=100.0).contains(share))
                .ok_or_else(wrong)?;

            let place = match name {
                "later" => &mut faults.later,
                "unknown" => &mut faults.unknown,
                "hang" => &mut faults.hang,
                "refused" => &mut faults.refused,
                "gone" => &mut faults.gone,
                _ => return Err(wrong()),
            };

            *place = (share * 10_000.0).round() as u32;
        }

        Ok(faults)
    }
}

impl Recording {
    /// Accepts every message, and keeps none.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes attempts fail as in `faults`.
    #[must_use]
    pub fn failing(self, faults: Faults) -> Self {
        Self { faults, ..self }
    }

    /// Keeps the last `count` messages that arrived.
    #[must_use]
    pub fn keeping(self, count: usize) -> Self {
        Self { keeps: count, ..self }
    }

    /// The messages that were kept, the oldest first. One that arrived twice is listed twice.
    #[must_use]
    pub fn letters(&self) -> Vec<Letter> {
        self.letters.lock().iter().cloned().collect()
    }

    fn keep(&self, letter: &Letter) {
        if self.keeps > 0 {
            let mut letters = self.letters.lock();
            if letters.len() >= self.keeps {
                letters.pop_front();
            }
            letters.push_back(letter.clone());
        }
    }
}

impl Provider for Recording {
    fn name(&self) -> &str {
        "recording"
    }

    fn is_recording(&self) -> bool {
        true
    }

    fn staff(&self) -> Staff {
        Staff {
            general: 2,
            reserved: 1,
            lot: 256,
        }
    }

    fn try_send(&self, letter: &Letter) -> Option<Outcome> {
        let Faults {
            seed,
            later,
            unknown,
            hang,
            refused,
            gone,
        } = self.faults;

        let attempt = u64::from(letter.attempt) << 8 | u64::from(letter.round) << 16 | letter.channel as u64;
        let chance = (mix(mix(seed ^ letter.id) ^ attempt) % 1_000_000) as u32;

        // Each fault has a range of its own within the million.
        let mut end = 0;
        let mut falls = |share: u32| {
            end += share;
            (end - share..end).contains(&chance)
        };

        if falls(later) {
            return Some(Outcome::Later {
                after: None,
                why: "421 try again later".into(),
            });
        }

        if falls(hang) {
            return None;
        }

        if falls(refused) {
            return Some(Outcome::Refused {
                why: "554 refused".into(),
            });
        }

        if falls(gone) {
            return Some(Outcome::Gone {
                why: "550 no such user".into(),
            });
        }

        self.keep(letter);

        if falls(unknown) {
            return Some(Outcome::Unknown {
                why: "the connection broke".into(),
            });
        }

        Some(Outcome::Sent)
    }

    /// Only attempts that hang get here.
    fn send<'a>(&'a self, _letter: &'a Letter) -> BoxFuture<'a, Outcome> {
        Box::pin(pending())
    }
}

impl Faults {
    /// Sets the seed.
    #[must_use]
    pub const fn seeded(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// The expected share of attempts that are made again, from 0 to 1.
    #[must_use]
    pub fn retried(self) -> f64 {
        f64::from(self.later + self.unknown + self.hang) / 1e6
    }
}
