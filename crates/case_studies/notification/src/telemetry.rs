//! Events of `tracing` for operators, and the counter `patterns.notification.messages`. Without the features
//! `tracing` and `metrics`, this compiles to nothing.
//!
//! An event identifies a message by the id of the notice and the channel. It has no address and no text: if a
//! provider repeats them in its answer, they are left out.

use backends::Error;

use super::{
    notice::Channel,
    people::People,
    provider::{Letter, Outcome},
    queue::Settled,
};

#[cfg(feature = "tracing")]
mod reason;

#[cfg(feature = "tracing")]
const TARGET: &str = "patterns.notification";

/// Makes the counters of a channel visible before its first message.
pub(super) fn begin(channel: Channel) {
    #[cfg(feature = "metrics")]
    ["sent", "failed", "dead", "expired"]
        .iter()
        .for_each(|outcome| add(channel, outcome, 0));
    let _ = channel;
}

#[cfg(feature = "metrics")]
fn add(channel: Channel, outcome: &str, messages: u64) {
    use backends::telemetry::{OP, OUTCOME, kit::count};
    let labels = [(OP, "send"), (OUTCOME, outcome), ("channel", channel.as_str())];
    count("patterns.notification.messages", &labels, messages);
}

/// Counts messages by outcome. Those that wait for quiet hours or a guard are not counted.
pub(super) fn settled(channel: Channel, settled: &[Settled]) {
    #[cfg(feature = "metrics")]
    {
        use super::queue::{Unsent, Verdict};

        let outcome = |settled: &Settled| match settled.verdict {
            Verdict::Sent => Some("sent"),
            Verdict::Again { failed: true, .. } => Some("failed"),
            Verdict::Again { .. } => None,
            Verdict::Dead(_) => Some("dead"),
            Verdict::Dropped(Unsent::OptedOut) => Some("opted_out"),
            Verdict::Dropped(Unsent::Unreachable) => Some("unreachable"),
            Verdict::Dropped(Unsent::Expired) => Some("expired"),
        };

        // Neighbours mostly have the same outcome.
        for alike in settled.chunk_by(|one, other| outcome(one) == outcome(other)) {
            if let Some(outcome) = outcome(&alike[0]) {
                add(channel, outcome, alike.len() as u64);
            }
        }
    }

    let _ = (channel, settled);
}

/// An attempt has failed, and the message may be tried again.
pub(super) fn failed(provider: &str, people: &People, letter: &Letter, outcome: &Outcome) {
    #[cfg(feature = "tracing")]
    if let Outcome::Later { why, .. } | Outcome::Unknown { why } = outcome {
        let &Letter {
            id, channel, attempt, ..
        } = letter;
        let reason = || reason::of(people, letter, why);
        tracing::warn!(target: TARGET, id, %channel, attempt, provider, reason = reason(), "an attempt to send has failed");
    }

    let _ = (provider, people, letter, outcome);
}

/// A message has become a dead letter.
pub(super) fn dead(people: &People, letter: &Letter, why: &str) {
    #[cfg(feature = "tracing")]
    {
        let &Letter {
            id, channel, attempt, ..
        } = letter;
        let reason = || reason::of(people, letter, why);
        tracing::error!(target: TARGET, id, %channel, attempt, reason = reason(), "a message is given up and kept as a dead letter");
    }

    let _ = (people, letter, why);
}

/// A message was not sent, and cannot be sent again.
pub(super) fn lost(people: &People, letter: &Letter, why: &str) {
    #[cfg(feature = "tracing")]
    {
        let &Letter {
            id, channel, attempt, ..
        } = letter;
        let reason = || reason::of(people, letter, why);
        tracing::error!(target: TARGET, id, %channel, attempt, reason = reason(), "a message is lost");
    }

    let _ = (people, letter, why);
}

/// A dead letter was dropped to make room for others.
pub(super) fn forgotten(id: u64, channel: Channel, attempt: u8) {
    #[cfg(feature = "tracing")]
    tracing::error!(target: TARGET, id, %channel, attempt, reason = "there are too many dead letters", "a message is lost");
    let _ = (id, channel, attempt);
}

/// The queue or the register has failed.
pub(super) fn trouble(doing: &'static str, channel: Channel, error: &Error) {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: TARGET, %channel, %error, "notifications have trouble: {doing}");
    let _ = (doing, channel, error);
}

/// Another process owns the queue for which this one waits.
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
pub(super) fn standing_by(queue: &str, holder: Option<&str>) {
    #[cfg(feature = "tracing")]
    {
        let holder = holder.unwrap_or("unknown");
        tracing::info!(target: TARGET, queue, holder, "standing by: the notifications are with another process");
    }
    let _ = (queue, holder);
}

/// The server does not say which process owns the queue.
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
pub(super) fn waits(queue: &str, error: &Error) {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: TARGET, queue, %error, "standing by: the server of the notifications does not answer");
    let _ = (queue, error);
}

/// Another process has taken over the queue.
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
pub(super) fn taken_over(queue: &str) {
    #[cfg(feature = "tracing")]
    tracing::error!(target: TARGET, queue,
        "another process has taken over the notifications: the lease of this one expired"
    );
    let _ = queue;
}
