//! Log events for operators, and the counters `patterns.notification.*`, which need the feature `metrics-0_25`.
//!
//! An event identifies a message by the id of the notification and the channel. It has no address and no
//! text: if a provider repeats them in its reply, they are left out.

use backends::{
    Error,
    telemetry::{OP, OUTCOME},
};

use crate::{
    notification::Channel,
    provider::{Outcome, OutgoingMessage},
    queue::{DropReason, Settled, Verdict},
    recipients::Recipients,
};

mod redact;

cfg_select! {
    feature = "metrics-0_25" => { use backends::__private::metrics::enabled as metrics; }
    _ => { use backends::__private::metrics::disabled as metrics; }
}

const TARGET: &str = "patterns.notification";

const MESSAGES: &str = "patterns.notification.messages";

/// Makes the counters of a channel visible before its first message.
pub(super) fn register_counters(channel: Channel) {
    metrics::describe_counter(
        MESSAGES,
        "Messages by how they ended, and failed attempts that will be repeated",
    );
    for outcome in ["sent", "failed", "dead", "opted_out", "unreachable", "expired"] {
        count_messages(channel, outcome, 0);
    }
}

fn count_messages(channel: Channel, outcome: &str, messages: u64) {
    let labels = [(OP, "send"), (OUTCOME, outcome), ("channel", channel.as_str())];
    metrics::count(MESSAGES, &labels, messages);
}

/// Counts the messages of one channel by outcome. Those that wait for quiet hours or a guard are not counted.
pub(super) fn count_settled(settled: &[Settled]) {
    // Neighbours mostly have the same outcome, and are counted together.
    for run in settled.chunk_by(|one, other| outcome_label(one) == outcome_label(other)) {
        if let Some(outcome) = outcome_label(&run[0]) {
            count_messages(run[0].channel, outcome, run.len() as u64);
        }
    }
}

fn outcome_label(settled: &Settled) -> Option<&'static str> {
    match settled.verdict {
        Verdict::Sent => Some("sent"),
        Verdict::Retry { failed: true, .. } => Some("failed"),
        Verdict::Retry { .. } => None,
        Verdict::Dead(_) => Some("dead"),
        Verdict::Dropped(DropReason::OptedOut) => Some("opted_out"),
        Verdict::Dropped(DropReason::Unreachable) => Some("unreachable"),
        Verdict::Dropped(DropReason::Expired) => Some("expired"),
    }
}

/// An attempt has failed, and the message may be tried again.
pub(super) fn attempt_failed(
    provider: &str,
    recipients: &Recipients,
    message: &OutgoingMessage,
    outcome: &Outcome,
) {
    if let Outcome::Later { why: reason, .. }
    | Outcome::RecipientDeferred { why: reason, .. }
    | Outcome::Unknown { why: reason, .. } = outcome
    {
        let &OutgoingMessage {
            id, channel, attempt, ..
        } = message;
        let redacted = || redact::reason(recipients, message, reason);
        tracing::warn!(target: TARGET, id, %channel, attempt, provider, reason = redacted(), "an attempt to send has failed");
    }
}

/// A message has become a dead letter.
pub(super) fn message_dead(recipients: &Recipients, message: &OutgoingMessage, reason: &str) {
    let &OutgoingMessage {
        id, channel, attempt, ..
    } = message;
    let redacted = || redact::reason(recipients, message, reason);
    tracing::error!(target: TARGET, id, %channel, attempt, reason = redacted(), "gave up on a message and kept it as a dead letter");
}

/// The dead letters have reached their limit, or were loaded beyond it.
pub(super) fn dead_letters_full() {
    tracing::error!(target: TARGET, "the queue has no room for more dead letters, so it accepts only critical notifications");
}

/// A message was not sent, and cannot be sent again.
pub(super) fn message_lost(recipients: &Recipients, message: &OutgoingMessage, reason: &str) {
    let &OutgoingMessage {
        id, channel, attempt, ..
    } = message;
    let redacted = || redact::reason(recipients, message, reason);
    tracing::error!(target: TARGET, id, %channel, attempt, reason = redacted(), "a message is lost");
}

/// A message has no provider. That is routine if its notification has another channel that reaches the recipient.
pub(super) fn provider_missing(id: u64, channel: Channel, has_other_channel: bool) {
    if has_other_channel {
        tracing::debug!(target: TARGET, id, %channel, "skipped a channel that has no provider");
    } else {
        tracing::error!(target: TARGET, id, %channel, "a notification was not sent because its channel has no provider");
    }
}

/// The default category is not the first of the configuration.
pub(super) fn default_category_kept(category: &str) {
    tracing::warn!(target: TARGET, category, "the first configured category is not the default; notifications that name no category still use the previously stored default, with its opt-outs");
}

/// The queue or the store has failed.
pub(super) fn storage_failed(consequence: &'static str, channel: Channel, error: &Error) {
    tracing::warn!(target: TARGET, %channel, %error, "notification storage failed: {consequence}");
}

/// Another process owns the queue for which this one waits.
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
pub(super) fn standing_by(queue: &str, holder: Option<&str>) {
    let holder = holder.unwrap_or("unknown");
    tracing::info!(target: TARGET, queue, holder, "standing by: the notification queue already has an owner, and cannot be shared with another process");
}

/// The server cannot be reached, so it is unknown which process owns the queue.
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
pub(super) fn server_unreachable(queue: &str, error: &Error) {
    tracing::warn!(target: TARGET, queue, %error, "standing by: the server that stores the notifications does not answer");
}

/// Another process has taken over the queue.
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
pub(super) fn taken_over(queue: &str) {
    tracing::error!(target: TARGET, queue,
        "another process has taken over the notifications because this process's lease expired"
    );
}
