//! A provider that only records messages.

use std::{collections::VecDeque, future::pending, str::FromStr};

use backends::{Error, Result};
use parking_lot::Mutex;
use service::quote;

use crate::{
    backoff::mix,
    invalid,
    provider::{BoxFuture, Outcome, OutgoingMessage, Provider, WorkerConfig},
};

/// Records messages instead of sending them, and fails as often as configured: for tests, trials and
/// measurements.
///
/// Whether an attempt fails depends only on the seed, the message and the number of the attempt.
///
/// ```
/// use notification::Recording;
///
/// let flaky = Recording::new().failing("later 10%".parse()?).keep_last(100);
/// assert!(flaky.messages().is_empty());
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Debug, Default)]
pub struct Recording {
    faults: Faults,
    capacity: usize,
    messages: Mutex<VecDeque<OutgoingMessage>>,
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
    /// No reply comes.
    pub hang: u32,
    /// The provider refuses the message for good.
    pub refused: u32,
    /// The address no longer exists.
    pub gone: u32,
}

/// One of the fields of [`Faults`].
#[derive(Clone, Copy)]
enum Fault {
    Later,
    Unknown,
    Hang,
    Refused,
    Gone,
}

impl FromStr for Faults {
    type Err = Error;

    /// Reads `later 10%, refused 0.1%`.
    fn from_str(text: &str) -> Result<Self> {
        const FAULTS: &str = "later, unknown, hang, refused, gone";

        let mut faults = Self::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            faults.set(part).ok_or_else(|| {
                let text = format!(
                    "{} is not a valid fault: write a name and a percentage, like \"later 10%\"; \
                     the faults are {FAULTS}",
                    quote(part)
                );
                invalid("parse", text)
            })?;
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
    pub fn keep_last(self, count: usize) -> Self {
        Self {
            capacity: count,
            ..self
        }
    }

    /// The messages that were kept, the oldest first. One that arrived twice is listed twice.
    #[must_use]
    pub fn messages(&self) -> Vec<OutgoingMessage> {
        self.messages.lock().iter().cloned().collect()
    }

    fn keep(&self, message: &OutgoingMessage) {
        if self.capacity > 0 {
            let mut messages = self.messages.lock();
            if messages.len() >= self.capacity {
                messages.pop_front();
            }
            messages.push_back(message.clone());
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

    /// Recording takes no time, so few workers suffice, and each takes a large batch (`batch_size`). The `reserved`
    /// one serves only critical messages.
    fn workers(&self) -> WorkerConfig {
        WorkerConfig {
            general: 2,
            reserved: 1,
            batch_size: 256,
        }
    }

    fn try_send(&self, message: &OutgoingMessage) -> Option<Outcome> {
        match self.faults.draw(message) {
            Some(Fault::Later) => Some(Outcome::Later {
                after: None,
                why: "421 try again later".into(),
            }),
            // After `None`, the worker calls `send`, which never completes.
            Some(Fault::Hang) => None,
            Some(Fault::Refused) => Some(Outcome::Refused {
                why: "554 refused".into(),
            }),
            Some(Fault::Gone) => Some(Outcome::Gone {
                why: "550 no such user".into(),
            }),
            // The message arrives, but the sender does not learn that.
            Some(Fault::Unknown) => {
                self.keep(message);
                Some(Outcome::Unknown {
                    after: None,
                    why: "the connection broke".into(),
                })
            }
            None => {
                self.keep(message);
                Some(Outcome::Sent)
            }
        }
    }

    /// Only attempts that hang get here.
    fn send<'a>(&'a self, _message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        Box::pin(pending())
    }
}

impl Faults {
    /// The fault of this attempt, if it has one. That is the same whenever the attempt is made.
    #[inline]
    fn draw(self, message: &OutgoingMessage) -> Option<Fault> {
        // Hash the seed, the message and the attempt with `mix`, to get a repeatable point below a million.
        let attempt =
            (u64::from(message.round) << 16) | (u64::from(message.attempt) << 8) | message.channel as u64;
        let hash = mix(mix(self.seed ^ message.id) ^ attempt);
        let mut point = (hash % 1_000_000) as u32;

        // The faults have consecutive ranges within the million, each as long as its share.
        for (fault, share) in [
            (Fault::Later, self.later),
            (Fault::Hang, self.hang),
            (Fault::Refused, self.refused),
            (Fault::Gone, self.gone),
            (Fault::Unknown, self.unknown),
        ] {
            if point < share {
                return Some(fault);
            }
            point -= share;
        }
        None
    }

    /// Sets one rate from a text like `later 10%`; `None` if it is written differently.
    fn set(&mut self, text: &str) -> Option<()> {
        let (name, percent) = text.split_once(' ')?;
        let percent: f64 = percent.trim().strip_suffix('%')?.trim().parse().ok()?;

        let parts_per_million = match name {
            "later" => &mut self.later,
            "unknown" => &mut self.unknown,
            "hang" => &mut self.hang,
            "refused" => &mut self.refused,
            "gone" => &mut self.gone,
            _ => return None,
        };

        if !(0.0..=100.0).contains(&percent) {
            return None;
        }
        // One percent is 10,000 parts per million.
        *parts_per_million = (percent * 10_000.0).round() as u32;
        Some(())
    }

    /// Sets the seed.
    #[must_use]
    pub const fn seeded(self, seed: u64) -> Self {
        Self { seed, ..self }
    }
}
