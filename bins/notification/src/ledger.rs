//! The provider of the load test. It keeps a bit for each message that arrives, and counts those that should
//! not have: after an opt-out, or twice without being marked as a repeat. It also measures how long messages
//! wait.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bench::{BoxError, Stage};
use notification::{
    BoxFuture, Channel, Faults, Outcome, OutgoingMessage, Priority, Provider, Recording, WorkerConfig,
};

/// The recipients with numbers below this one opt out and in again all the time.
pub(crate) const TOGGLING_RECIPIENTS: usize = 64;

/// The provider of all three channels.
#[derive(Debug)]
pub(crate) struct Ledger {
    recording: Recording,
    /// A bit for each notification, by channel.
    arrived: [Box<[AtomicU64]>; Channel::ALL.len()],
    /// Whether the opt-out of each toggling recipient has been confirmed.
    pub(crate) is_opted_out: [AtomicBool; TOGGLING_RECIPIENTS],
    /// Messages that arrived after an opt-out.
    pub(crate) after_opt_out: AtomicU64,
    /// Messages that arrived twice without being marked as repeats.
    pub(crate) unmarked_repeats: AtomicU64,
    /// Messages that arrived twice, and were marked.
    pub(crate) marked_repeats: AtomicU64,
    /// The time from when a CRITICAL message was due until it was sent.
    pub(crate) critical: Stage,
    /// The wait of a sample of all messages.
    pub(crate) all: Stage,
}

impl Ledger {
    /// Creates a ledger with bits for at least `count` consecutive ids; further ids wrap around.
    pub(crate) fn new(count: u64, faults: Faults) -> Result<Self, BoxError> {
        const SAMPLE_EVERY: u64 = 64;

        let words = (count / 64 + 1).next_power_of_two() as usize;
        let table = || bytemuck::allocation::zeroed_slice_box(words);

        Ok(Self {
            recording: Recording::new().failing(faults),
            arrived: [table(), table(), table()],
            is_opted_out: [const { AtomicBool::new(false) }; TOGGLING_RECIPIENTS],
            after_opt_out: AtomicU64::new(0),
            unmarked_repeats: AtomicU64::new(0),
            marked_repeats: AtomicU64::new(0),
            critical: Stage::new(1)?,
            all: Stage::new(SAMPLE_EVERY)?,
        })
    }

    /// The number of messages that arrived, each counted once.
    pub(crate) fn arrived(&self) -> u64 {
        let words = self.arrived.iter().flatten();
        words
            .map(|word| u64::from(word.load(Ordering::Relaxed).count_ones()))
            .sum()
    }

    fn record_arrival(&self, message: &OutgoingMessage) {
        let words = &self.arrived[message.channel as usize];
        // The length is a power of two, so the mask wraps the index around.
        let word = &words[(message.id / 64) as usize & (words.len() - 1)];
        let bit = 1 << (message.id % 64);

        if word.fetch_or(bit, Ordering::Relaxed) & bit != 0 {
            let count = if message.repeat {
                &self.marked_repeats
            } else {
                &self.unmarked_repeats
            };
            count.fetch_add(1, Ordering::Relaxed);
        }

        if self
            .is_opted_out
            .get(message.to.0 as usize)
            .is_some_and(|left| left.load(Ordering::SeqCst))
        {
            self.after_opt_out.fetch_add(1, Ordering::Relaxed);
        }

        // `begin` decides whether a message is in the sample. Its wait counts from when it was due.
        if message.attempt == 1 {
            if message.priority == Priority::Critical && self.critical.begin().is_some() {
                self.critical.end(Some(message.queued));
            }
            if self.all.begin().is_some() {
                self.all.end(Some(message.queued));
            }
        }
    }
}

impl Provider for Ledger {
    fn name(&self) -> &str {
        "ledger"
    }

    fn staff(&self) -> WorkerConfig {
        self.recording.staff()
    }

    fn try_send(&self, message: &OutgoingMessage) -> Option<Outcome> {
        let outcome = self.recording.try_send(message);
        // A message with an unknown outcome counts as arrived, so its retry must be marked as a repeat.
        if matches!(outcome, Some(Outcome::Sent | Outcome::Unknown { .. })) {
            self.record_arrival(message);
        }
        outcome
    }

    fn send<'a>(&'a self, message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        self.recording.send(message)
    }
}
