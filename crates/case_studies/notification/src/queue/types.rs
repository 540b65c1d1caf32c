//! The types that a queue takes and returns.
//!
//! A *lane* holds the messages of one channel and one priority that are due. A *dead letter* is a message
//! that was given up, and that an operator can send again.

use std::{sync::Arc, time::Duration};

use clock::Time;

use crate::{
    content::Content,
    named::named,
    notification::{Channel, Priority, RecipientId},
    recurrence::Recurrence,
    zone::Zone,
};

/// Tells [a queue](crate::Queue::take) when a worker can send. The queue calls it under its lock, so that two
/// workers do not count on the same permit.
pub trait Throttle: Sync {
    /// How long it takes until `count` more messages may be taken. The answer may change sooner.
    fn delay(&self, count: usize) -> Duration;

    /// Whether all providers are down, so that the next message is a probe.
    fn is_probing(&self) -> bool;

    /// Notes that `count` messages were taken.
    fn on_taken(&self, count: usize);

    /// Whether messages of this category to this recipient are dropped, and so need not wait.
    fn is_unwanted(&self, to: RecipientId, category: u8) -> bool;
}

/// Confirms that a notification was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The id of the notification.
    pub id: u64,
    /// Whether a notification with the same key was accepted before. The id is that notification's.
    pub known: bool,
}

/// The verdict on one [`OutgoingMessage`](crate::OutgoingMessage).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settled {
    /// The [`handle`](crate::OutgoingMessage::handle) of the message.
    pub handle: u64,
    /// The channel of the message.
    pub channel: Channel,
    /// What became of it.
    pub verdict: Verdict,
}

/// What the providers of a channel do with a message that they accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProviderKind {
    /// They send it to its recipient.
    Sending,
    /// They only [record](crate::Provider::is_recording) it, so it reaches nobody.
    Recording,
}

/// What becomes of a message after an attempt, or without one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The provider has accepted it.
    Sent,
    /// It is tried again later.
    Retry {
        /// The earliest time of the next attempt.
        at: Time,
        /// Whether an attempt has failed. None was made if the recipient has quiet hours, or a
        /// [`Guard`](crate::Guard) did not admit the message.
        failed: bool,
        /// Whether the message may have arrived all the same.
        doubt: bool,
    },
    /// It becomes a dead letter, for this reason.
    Dead(Box<str>),
    /// It is not sent, though nothing failed.
    Dropped(DropReason),
}

impl Verdict {
    /// The message waits until `at`, and no attempt was made.
    pub(crate) const fn postponed(at: Time) -> Self {
        Self::Retry {
            at,
            failed: false,
            doubt: false,
        }
    }
}

named! {
    /// Why a message is not sent though nothing failed.
    DropReason, "reason" {
        /// The recipient has opted out of the category on this channel.
        OptedOut = "opted-out",
        /// The recipient has no valid address on this channel.
        Unreachable = "unreachable",
        /// The lifetime of the notification is over.
        Expired = "expired",
    }
}

named! {
    /// The state of a notification on one channel. The order is part of the stored format: new states come
    /// last.
    State, "state" {
        /// The notification does not use this channel.
        Unasked = "unasked",
        /// It is not due yet, or another channel is tried first.
        Held = "scheduled",
        /// It is due, and waits in its lane.
        Queued = "queued",
        /// A worker is sending it.
        Sending = "sending",
        /// It waits for the next attempt.
        Waiting = "waiting",
        /// The provider has accepted it.
        Sent = "sent",
        /// It is a dead letter.
        Dead = "dead",
        /// It was a dead letter, and was [discarded](crate::Queue::discard).
        Forgotten = "forgotten",
        /// The recipient has opted out.
        OptedOut = "opted-out",
        /// The recipient has no valid address.
        Unreachable = "unreachable",
        /// Its lifetime was over.
        Expired = "expired",
        /// It was cancelled.
        Cancelled = "cancelled",
        /// Another channel succeeded, a digest has the text, or a later copy of a recurring notification is
        /// sent instead.
        Unneeded = "unneeded",
    }
}

impl State {
    /// Whether the message is still in progress.
    #[must_use]
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Held | Self::Queued | Self::Sending | Self::Waiting)
    }
}

/// The status of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The id of the notification.
    pub id: u64,
    /// The state on each channel, in the order of [`Channel::ALL`].
    pub states: [State; 3],
    /// The number of attempts that have ended, on each channel.
    pub attempts: [u8; 3],
    /// For each channel on which the notification counts as sent, whether it was only recorded. `None` stands for
    /// other channels and for what the queue does not know.
    pub was_recorded: [Option<bool>; 3],
}

/// A message that could not be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The id of the notification.
    pub id: u64,
    /// The channel.
    pub channel: Channel,
    /// The recipient.
    pub to: RecipientId,
    /// The index of its category.
    pub category: u8,
    /// The number of attempts.
    pub attempts: u8,
    /// When it was given up.
    pub at: Time,
    /// Why it was given up.
    pub reason: Box<str>,
    /// What it says.
    pub content: Option<Arc<Content>>,
}

/// A notification that is sent again and again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recurring {
    /// The id of the notification. Each copy that is sent has its own.
    pub id: u64,
    /// The recipient.
    pub to: RecipientId,
    /// The next time.
    pub next: Time,
    /// When it is sent.
    pub recurrence: Recurrence,
    /// The time zone of these times.
    pub zone: Zone,
    /// What it says.
    pub content: Option<Arc<Content>>,
}

/// The numbers of notifications and messages. Arrays are by channel, in the order of [`Channel::ALL`].
///
/// Whatever has ended is counted since the queue was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Notifications that were accepted.
    pub accepted: u64,
    /// Notifications that are in progress.
    pub open: u64,
    /// Messages in their lanes, also by [`Priority`].
    pub queued: [[u64; Priority::ALL.len()]; 3],
    /// Messages that a worker is sending.
    pub sending: [u64; 3],
    /// Messages that wait for another attempt.
    pub waiting: [u64; 3],
    /// Messages that were sent.
    pub sent: [u64; 3],
    /// Attempts that failed, whatever became of the message.
    pub failed: [u64; 3],
    /// Messages that were sent though an earlier attempt may have arrived.
    pub repeated: [u64; 3],
    /// Messages that were not sent though nothing failed, by [`DropReason`].
    pub dropped: [[u64; DropReason::ALL.len()]; 3],
    /// Messages that were cancelled, or that another channel made unnecessary.
    pub stopped: [u64; 3],
    /// Dead letters that are stored.
    pub dead: u64,
    /// Dead letters that were [discarded](crate::Queue::discard).
    pub forgotten: u64,
}

/// The limits of a queue.
///
/// ```
/// let small = notification::Settings { capacity: 10_000, ..Default::default() };
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The maximum number of notifications in progress; [`put`](crate::Queue::put) refuses more. Dead letters that
    /// were [sent again](crate::Queue::send_again) do not count against critical notifications.
    pub capacity: usize,
    /// How long after its due time a notification is still sent, unless it has a
    /// [lifetime](crate::Notification::lifetime) of its own.
    pub lifetime: Duration,
    /// The head start of a priority over the next lower one: a message goes first even if it is due up to
    /// this much later. CRITICAL messages go first in any case.
    ///
    /// The default is one hour. Set it longer than your largest campaign takes to send, because an older
    /// backlog goes before new messages of a higher priority. While the permits of a rate limit are over a second
    /// apart, the priority alone decides.
    pub aging: Duration,
    /// The number of dead letters at which [`put`](crate::Queue::put) refuses all notifications but critical ones. It also
    /// does once their contents take 1 GiB. The queue logs an error when it reaches either limit.
    ///
    /// No letter is dropped, so messages in progress, recurring ones and critical ones can still add to them. To make
    /// room, [send them again](crate::Queue::send_again) or [discard](crate::Queue::discard) them.
    ///
    /// The active process holds all letters in memory, where a million short ones take about 700 MB. A start or a takeover
    /// loads them all, and a search reads them all.
    pub dead_letters: usize,
    /// The maximum number of notifications whose status is known after they have ended.
    pub remembered: usize,
    /// How long the key of a notification is known.
    pub keys_for: Duration,
    /// The maximum number of keys that are known; the oldest are forgotten when there are more.
    pub keys: usize,
}

impl Default for Settings {
    fn default() -> Self {
        const DAY: Duration = Duration::from_hours(24);

        Self {
            capacity: 1_000_000,
            lifetime: DAY,
            aging: Duration::from_hours(1),
            dead_letters: 1_000_000,
            remembered: 10_000,
            keys_for: DAY,
            keys: 1_000_000,
        }
    }
}
