//! A provider that records what arrives, and finds what should not have.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bench::{BoxError, Stage};
use notification::{BoxFuture, Channel, Faults, Letter, Outcome, Priority, Provider, Recording, Staff};

/// Recipients who opt out and in again all the time.
pub(crate) const RESTLESS: usize = 64;

/// The provider of all three channels.
#[derive(Debug)]
pub(crate) struct Ledger {
    recording: Recording,
    /// A bit for each notification, by channel.
    arrived: [Box<[AtomicU64]>; Channel::ALL.len()],
    /// Whether the opt-out of each of them has been confirmed.
    pub(crate) has_left: [AtomicBool; RESTLESS],
    /// Messages that arrived after an opt-out.
    pub(crate) unwanted: AtomicU64,
    /// Messages that arrived twice without being marked as repeats.
    pub(crate) unmarked: AtomicU64,
    /// Messages that arrived twice, and were marked.
    pub(crate) marked: AtomicU64,
    /// The time from when a CRITICAL message was due until it was sent.
    pub(crate) critical: Stage,
    /// The same for all messages.
    pub(crate) all: Stage,
}

impl Ledger {
    /// Keeps `count` consecutive ids apart.
    pub(crate) fn new(count: u64, faults: Faults) -> Result<Self, BoxError> {
        const EVERY: u64 = 64;

        let words = (count / 64 + 1).next_power_of_two() as usize;
        let table = || bytemuck::allocation::zeroed_slice_box(words);

        Ok(Self {
            recording: Recording::new().failing(faults),
            arrived: [table(), table(), table()],
            has_left: [const { AtomicBool::new(false) }; RESTLESS],
            unwanted: AtomicU64::new(0),
            unmarked: AtomicU64::new(0),
            marked: AtomicU64::new(0),
            critical: Stage::new(1)?,
            all: Stage::new(EVERY)?,
        })
    }

    /// The number of messages that arrived, each counted once.
    pub(crate) fn arrived(&self) -> u64 {
        let words = self.arrived.iter().flatten();
        words
            .map(|word| u64::from(word.load(Ordering::Relaxed).count_ones()))
            .sum()
    }

    fn write_down(&self, letter: &Letter) {
        let words = &self.arrived[letter.channel as usize];
        let word = &words[(letter.id / 64) as usize & (words.len() - 1)];

        let bit = 1 << (letter.id % 64);
        if word.fetch_or(bit, Ordering::Relaxed) & bit != 0 {
            let count = if letter.repeat {
                &self.marked
            } else {
                &self.unmarked
            };
            count.fetch_add(1, Ordering::Relaxed);
        }

        if self
            .has_left
            .get(letter.to.0 as usize)
            .is_some_and(|left| left.load(Ordering::SeqCst))
        {
            self.unwanted.fetch_add(1, Ordering::Relaxed);
        }

        if letter.attempt == 1 {
            if letter.priority == Priority::Critical && self.critical.begin().is_some() {
                self.critical.end(Some(letter.queued));
            }
            if self.all.begin().is_some() {
                self.all.end(Some(letter.queued));
            }
        }
    }
}

impl Provider for Ledger {
    fn name(&self) -> &str {
        "ledger"
    }

    fn staff(&self) -> Staff {
        self.recording.staff()
    }

    fn try_send(&self, letter: &Letter) -> Option<Outcome> {
        let outcome = self.recording.try_send(letter);
        if matches!(outcome, Some(Outcome::Sent | Outcome::Unknown { .. })) {
            self.write_down(letter);
        }
        outcome
    }

    fn send<'a>(&'a self, letter: &'a Letter) -> BoxFuture<'a, Outcome> {
        self.recording.send(letter)
    }
}
