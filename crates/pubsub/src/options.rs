//! The options of a subscription: its capacity, overflow policy, group, start and acknowledgements.

use std::{fmt, str::FromStr, sync::Arc, time::SystemTime};

use backends::{__private::quote, Error, ErrorKind, Result, text::is_name};

use crate::{Position, backend::Capability};

/// The options of a subscription. By default, up to 1,024 messages are queued.
///
/// ```
/// use pubsub::{Options, Overflow};
///
/// let options = Options::new().capacity(100_000).overflow(Overflow::Conflate);
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    pub(crate) capacity: usize,
    /// `None` until `check` chooses the default of the backend.
    pub(crate) overflow: Option<Overflow>,
    pub(crate) group: Option<Arc<str>>,
    /// Whether the group name is passed to the server unchanged.
    #[cfg_attr(not(feature = "kafka"), allow(dead_code, reason = "only Kafka stores groups"))]
    pub(crate) is_group_exact: bool,
    pub(crate) start: Start,
    pub(crate) acks: Acks,
}

/// What happens to a new message when the subscription is full.
///
/// Only `Block` applies backpressure. With the other policies, a stalled subscriber never slows down a publisher.
///
/// ```
/// use pubsub::{Options, Overflow};
///
/// let options = Options::new().capacity(100).overflow(Overflow::DropNewest);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Overflow {
    /// The publisher waits until the subscription's queue has room, however long that takes.
    ///
    /// In memory, a publish that would wait for its own task fails with
    /// [`Overloaded`](crate::ErrorKind::Overloaded), and publishes nothing. That happens if the task reads the full
    /// subscription itself, or if the task that reads it waits in turn to publish to this one.
    ///
    /// The first such publish fails after 5 seconds, and later ones at once while the same task reads.
    ///
    /// The bus takes the task that has last received from a subscription for its reader. So if you receive, move the
    /// subscription to another task and fill it, that task has to poll it within those 5 seconds. So does another
    /// branch of a `join!`, until the bus has once seen it read during a publish. From then on, both may stall.
    ///
    /// Such branches can still wait for each other, as when two joined services answer each other. The bus cannot tell
    /// that for certain from a reader that stalls, so no publish fails. After 5 seconds, it logs a warning and lets the
    /// subscription grow to twice its capacity, and then by one message every 5 seconds. That ends if 128 such messages
    /// have not let its reader go on. If a branch waits for its *own* subscription, or you box its publishes yourself, it
    /// may wait for ever. Spawn a task for each service to avoid all of this.
    Block,
    /// The oldest queued message is dropped.
    #[default]
    DropOldest,
    /// The new message is dropped.
    DropNewest,
    /// The new message replaces the queued one with the same key. Messages without a key use their topic as the
    /// key. Each key takes one slot in the queue. If the queue is full, a message with a new key evicts the oldest
    /// message.
    Conflate,
    /// The subscription is closed when its queue overflows. You can still read the messages that are already queued.
    Disconnect,
}

/// Where a subscription starts.
///
/// ```
/// use pubsub::{Options, Start};
///
/// // Replaying needs a backend that stores messages, such as Kafka.
/// let options = Options::new().start(Start::Beginning);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// Starts with the messages that are published after `subscribe` returns. An existing group continues where it
    /// stopped.
    #[default]
    New,
    /// Starts with the oldest stored message.
    Beginning,
    /// Starts with the first message published at this time or later.
    At(SystemTime),
    /// Resumes after the messages that an earlier subscription acknowledged. Pass that subscription's
    /// [position](crate::Subscription::position).
    After(Position),
}

/// How messages are acknowledged. An acknowledged message is not redelivered after a crash.
///
/// ```
/// use pubsub::{Acks, Options};
///
/// // Manual acknowledgements need a backend that stores messages, such as Kafka.
/// let options = Options::new().group("billing").acks(Acks::Manual);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Acks {
    /// Asking for the next event acknowledges the previous message.
    #[default]
    OnNext,
    /// You acknowledge each message by calling [`Message::ack`](crate::Message::ack).
    Manual,
}

impl Options {
    /// Returns the default options.
    #[must_use]
    pub fn new() -> Self {
        Self {
            capacity: 1024,
            overflow: None,
            group: None,
            is_group_exact: false,
            start: Start::default(),
            acks: Acks::default(),
        }
    }

    /// Sets how many messages may be queued. The default is 1,024. While you read a subscription, it buffers up to 32
    /// more messages in addition to this capacity.
    #[must_use]
    pub fn capacity(self, capacity: usize) -> Self {
        Self { capacity, ..self }
    }

    /// Sets what happens when the queue is full. By default, the oldest queued message is dropped. On a backend that
    /// stores messages, such as Kafka, the default is to leave new messages on the backend until the queue has room.
    #[must_use]
    pub fn overflow(self, overflow: Overflow) -> Self {
        Self {
            overflow: Some(overflow),
            ..self
        }
    }

    /// Joins a group, whose subscriptions divide the messages among themselves. Each message goes to only one of the
    /// subscriptions that have the same group name and pattern. The first subscription to join sets the group's
    /// capacity and overflow policy.
    ///
    /// A Redis bus has no groups, because the server sends each message to all subscribers. Use the crate `streams`
    /// there.
    #[must_use]
    pub fn group(self, name: impl Into<Arc<str>>) -> Self {
        Self {
            group: Some(name.into()),
            is_group_exact: false,
            ..self
        }
    }

    /// Joins a group as [`group`](Self::group) does, but on Kafka uses exactly this consumer group id, without
    /// adding the bus's prefix or the pattern.
    ///
    /// Use this to take over an existing Kafka group and continue from its committed offsets. Stop that group's old
    /// consumers first.
    ///
    /// All members need the same pattern, because each member skips the messages that do not match its own pattern.
    ///
    /// # Taking over a group
    ///
    /// - If the old consumers keep running and support the `cooperative-sticky` assignor, as Java's do, they keep
    ///   some partitions. If they lack that assignor, the Rust consumers receive nothing, and `Bus::health` fails.
    /// - Commit an offset for every partition first. If only some have one, the others are read from their start,
    ///   even if the subscription starts at new messages. This can happen with librdkafka, which commits only where
    ///   it has received a record.
    #[must_use]
    pub fn group_id(self, id: impl Into<Arc<str>>) -> Self {
        Self {
            is_group_exact: true,
            ..self.group(id)
        }
    }

    /// Sets where the subscription starts.
    #[must_use]
    pub fn start(self, start: Start) -> Self {
        Self { start, ..self }
    }

    /// Sets how messages are acknowledged.
    #[must_use]
    pub fn acks(self, acks: Acks) -> Self {
        Self { acks, ..self }
    }

    /// Fills in the defaults, and validates the options against a backend's capabilities. You need this only to
    /// implement a backend.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for contradictory options, and
    /// [`Unsupported`](crate::ErrorKind::Unsupported) for options that the backend does not support. The message
    /// names the option.
    pub fn check(&mut self, capability: &Capability) -> Result<()> {
        let error = |kind, text: &str| Err(Error::new(kind, capability.backend, "subscribe", text));
        if self.capacity == 0 {
            return error(ErrorKind::Invalid, "the capacity must be at least 1");
        }

        if self.group.as_ref().is_some_and(|group| group.is_empty()) {
            return error(ErrorKind::Invalid, "the group name must not be empty");
        }

        if let Some(option) = self.unsupported_option(capability) {
            return error(
                ErrorKind::Unsupported,
                &format!("this backend does not support {option}"),
            );
        }

        // A backend that stores messages can keep them until the subscriber has capacity.
        let default_overflow = if capability.replay {
            Overflow::Block
        } else {
            Overflow::DropOldest
        };
        self.overflow.get_or_insert(default_overflow);
        Ok(())
    }

    /// Describes the first option that the backend does not support.
    fn unsupported_option(&self, capability: &Capability) -> Option<&'static str> {
        if !capability.groups && self.group.is_some() {
            Some("groups")
        } else if !capability.replay && self.start != Start::New {
            Some("replay, because it does not store messages: use Start::New")
        } else if !capability.acks && self.acks == Acks::Manual {
            Some("manual acknowledgements, because it does not store messages")
        } else if !capability.back_pressure && self.overflow == Some(Overflow::Block) {
            Some("Overflow::Block, because it cannot make publishers wait")
        } else {
            None
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}

impl Overflow {
    /// All overflow policies.
    pub const ALL: [Self; 5] = [
        Self::Block,
        Self::DropOldest,
        Self::DropNewest,
        Self::Conflate,
        Self::Disconnect,
    ];

    /// Returns the name used in flags and labels, such as `drop-oldest`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Block => "block",
            Self::DropOldest => "drop-oldest",
            Self::DropNewest => "drop-newest",
            Self::Conflate => "conflate",
            Self::Disconnect => "disconnect",
        }
    }
}

impl fmt::Display for Overflow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Overflow {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        Self::ALL
            .into_iter()
            .find(|overflow| is_name(name, overflow.as_str()))
            .ok_or_else(|| {
                let known = Self::ALL.map(Self::as_str).join(", ");
                Error::new(
                    ErrorKind::Invalid,
                    "pubsub",
                    "parse",
                    format!("unknown overflow policy {}: the choices are {known}", quote(name)),
                )
            })
    }
}
