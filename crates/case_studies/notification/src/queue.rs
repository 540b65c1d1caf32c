//! The contract of a queue of notices, and the types that it uses.

use std::{fmt, sync::Arc, time::Duration};

use backends::{Error, Result};
use clock::Time;

use super::{
    content::Content,
    notice::{Channel, Channels, Notice, Priority, named},
    provider::{BoxFuture, Letter},
    recurrence::Recurrence,
    zone::Zone,
};

/// Stores notices until their delivery has ended on every channel. A *message* is one notice on one channel,
/// and a [`Letter`] is one attempt to send it.
///
/// A worker takes a batch of messages and settles them together. No two workers have the same notice on the
/// same channel. If a process dies before it has settled a message, the queue gives that message out again as
/// a [`repeat`](Letter::repeat). A batch takes one round trip if the queue is on a server.
pub trait Queue: fmt::Debug + Send + Sync + 'static {
    /// Accepts all of `notices` or none of them. How durable an accepted notice is depends on the queue.
    ///
    /// # Errors
    ///
    /// `Overloaded` if there is no room; `Closed`; errors of the backend.
    ///
    /// # Cancel safety
    ///
    /// A dropped call has accepted all notices or none. It is safe to repeat if they have
    /// [keys](Notice::key).
    fn put<'a>(&'a self, notices: &'a [Notice]) -> BoxFuture<'a, Result<Vec<Receipt>>>;

    /// Waits until a quarter of the capacity is free. Cancel safe.
    fn room(&self) -> BoxFuture<'_, ()>;

    /// Waits for messages to send over `channel`, and takes up to `most` of them; only CRITICAL ones if
    /// `reserved`.
    ///
    /// # Errors
    ///
    /// `Closed`; errors of the backend.
    ///
    /// # Cancel safety
    ///
    /// A dropped call has taken nothing, or gives the messages back.
    fn take(&self, channel: Channel, reserved: bool, most: usize) -> BoxFuture<'_, Result<Vec<Letter>>>;

    /// Whether messages that were taken may still be sent. Workers ask before each attempt.
    ///
    /// `false` while another process may own the queue, since that process sends them again.
    fn may_send(&self) -> bool;

    /// Records what became of messages that were taken.
    ///
    /// # Errors
    ///
    /// Errors of the backend. Messages whose verdict was not stored are sent again after a crash.
    ///
    /// # Cancel safety
    ///
    /// As after an error.
    fn settle(&self, settled: Vec<Settled>) -> BoxFuture<'_, Result<()>>;

    /// Cancels a notice on every channel on which it waits; returns these channels. A message that is being
    /// sent is not tried again.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn cancel(&self, id: u64) -> BoxFuture<'_, Result<Channels>>;

    /// Replaces a notice, which keeps its id, unless a channel has begun to send it. Returns whether it was
    /// replaced.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn replace<'a>(&'a self, id: u64, notice: &'a Notice) -> BoxFuture<'a, Result<bool>>;

    /// The status of a notice; `None` if there is none, or if the notice ended long ago.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn status(&self, id: u64) -> BoxFuture<'_, Result<Option<Status>>>;

    /// The newest dead letters, at most `most` of them.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn dead_letters(&self, most: usize) -> BoxFuture<'_, Result<Vec<DeadLetter>>>;

    /// The [recurring](super::Moment::recurring) notices, at most `most` of them, the oldest first. A queue
    /// without them returns none, which is the default.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn recurring(&self, _most: usize) -> BoxFuture<'_, Result<Vec<Recurring>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Sends a dead letter again, with a new lifetime; returns whether it was there.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn send_again(&self, id: u64, channel: Channel) -> BoxFuture<'_, Result<bool>>;

    /// The number of notices and messages in each state.
    ///
    /// # Errors
    ///
    /// Errors of the backend.
    fn counts(&self) -> BoxFuture<'_, Result<Counts>>;

    /// Makes messages available to workers when they are due, until the queue is closed. One task has to run
    /// this all the time. Cancel safe.
    fn tend(&self) -> BoxFuture<'_, ()>;

    /// Stops accepting notices and giving out messages. Messages that were taken can still be settled.
    fn close(&self);
}

/// Confirms that a notice was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The id of the notice.
    pub id: u64,
    /// Whether a notice with the same key was accepted before. The id is that notice's.
    pub known: bool,
}

/// The verdict on one [`Letter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settled {
    /// The [`handle`](Letter::handle) of the letter.
    pub handle: u64,
    /// The channel of the letter.
    pub channel: Channel,
    /// What became of it.
    pub verdict: Verdict,
}

/// What becomes of a message after an attempt, or without one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The provider has accepted it.
    Sent,
    /// It is tried again later.
    Again {
        /// The earliest time of the next attempt.
        at: Time,
        /// Whether an attempt has failed. None was made if the recipient has quiet hours, or a
        /// [`Guard`](super::Guard) did not admit the message.
        failed: bool,
        /// Whether the message may have arrived all the same.
        doubt: bool,
    },
    /// It becomes a dead letter, for this reason.
    Dead(Box<str>),
    /// It is not sent, though nothing failed.
    Dropped(Unsent),
}

named! {
    /// Why a message is not sent though nothing failed.
    Unsent, "reason" {
        /// The recipient has opted out of the category on this channel.
        OptedOut = "opted-out",
        /// The recipient has no valid address on this channel.
        Unreachable = "unreachable",
        /// The lifetime of the notice is over.
        Expired = "expired",
    }
}

named! {
    /// The state of a notice on one channel. The order is part of the stored format: new states come last.
    State, "state" {
        /// The notice does not use this channel.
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
        /// It was a dead letter, and was dropped to make room for others.
        Forgotten = "forgotten",
        /// The recipient has opted out.
        OptedOut = "opted-out",
        /// The recipient has no valid address.
        Unreachable = "unreachable",
        /// Its lifetime was over.
        Expired = "expired",
        /// It was cancelled.
        Cancelled = "cancelled",
        /// Another channel succeeded, or a digest has the text.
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

/// The status of a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The id of the notice.
    pub id: u64,
    /// The state on each channel, in the order of [`Channel::ALL`].
    pub states: [State; 3],
    /// The number of attempts that have ended, on each channel.
    pub attempts: [u8; 3],
}

/// A message that could not be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The id of the notice.
    pub id: u64,
    /// The channel.
    pub channel: Channel,
    /// The recipient.
    pub to: super::Person,
    /// The number of attempts.
    pub attempts: u8,
    /// When it was given up.
    pub at: Time,
    /// Why it was given up.
    pub why: Box<str>,
}

/// A notice that is sent again and again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recurring {
    /// The id of the notice. Each copy that is sent has its own.
    pub id: u64,
    /// The recipient.
    pub to: super::Person,
    /// The next time.
    pub next: Time,
    /// When it is sent.
    pub recurrence: Recurrence,
    /// The time zone of these times.
    pub zone: Zone,
    /// What it says.
    pub content: Option<Arc<Content>>,
}

/// The numbers of notices and messages. Arrays are by channel, in the order of [`Channel::ALL`].
///
/// Whatever has ended is counted since the queue was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Notices that were accepted.
    pub accepted: u64,
    /// Notices that are in progress.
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
    /// Messages that were not sent though nothing failed, by [`Unsent`].
    pub dropped: [[u64; Unsent::ALL.len()]; 3],
    /// Messages that were cancelled, or that another channel made unnecessary.
    pub stopped: [u64; 3],
    /// Dead letters that are stored.
    pub dead: u64,
    /// Dead letters that were dropped to make room for others.
    pub forgotten: u64,
}

/// The limits of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The most notices in progress; [`Queue::put`] refuses more.
    pub capacity: usize,
    /// How long after its due time a notice is still sent, unless it has a [lifetime](Notice::lifetime) of
    /// its own.
    pub lifetime: Duration,
    /// How much later a message may be due and still go before one of the next lower priority. CRITICAL
    /// messages go first in any case.
    pub aging: Duration,
    /// The most dead letters; the oldest are dropped, and counted, when there are more.
    pub dead_letters: usize,
    /// The most notices whose status is known after they have ended.
    pub remembered: usize,
    /// How long the key of a notice is known.
    pub keys_for: Duration,
    /// The most keys that are known; the oldest are forgotten when there are more.
    pub keys: usize,
}

impl Default for Settings {
    fn default() -> Self {
        const DAY: Duration = Duration::from_secs(24 * 3_600);

        Self {
            capacity: 1_000_000,
            lifetime: DAY,
            aging: Duration::from_secs(10),
            dead_letters: 100_000,
            remembered: 10_000,
            keys_for: DAY,
            keys: 1_000_000,
        }
    }
}

pub(super) fn full(backend: &'static str, capacity: usize) -> Error {
    let message = format!("the queue is full, with {capacity} notices");
    Error::new(backends::ErrorKind::Overloaded, backend, "put", message)
}

pub(super) fn closed(backend: &'static str, op: &'static str) -> Error {
    Error::new(backends::ErrorKind::Closed, backend, op, "the queue was closed")
}
