//! What has become of the messages of a load test.

use std::time::Duration;

use notification::{Channel, Counts};

/// The number of messages of a notification.
pub(crate) const CHANNELS: u64 = Channel::ALL.len() as u64;

/// The state at the end of the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinalState {
    pub(crate) counts: Counts,
    /// The messages without those of the warm-up.
    pub(crate) measured: Messages,
    /// From the start of the measurement to the last message.
    pub(crate) elapsed: Duration,
}

/// What has become of messages, over all channels.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Messages {
    pub(crate) sent: u64,
    /// Not sent though nothing failed, as after an opt-out.
    pub(crate) dropped: u64,
    /// Given up, including those that the queue no longer stores.
    pub(crate) dead: u64,
    pub(crate) failed_attempts: u64,
}

impl Messages {
    pub(crate) fn between(before: &Counts, after: &Counts) -> Self {
        let growth = |count: fn(&Counts) -> u64| count(after).saturating_sub(count(before));
        Self {
            sent: growth(|counts| counts.sent.iter().sum()),
            dropped: growth(|counts| counts.dropped.iter().flatten().sum()),
            dead: growth(|counts| counts.dead + counts.forgotten),
            failed_attempts: growth(|counts| counts.failed.iter().sum()),
        }
    }
}
