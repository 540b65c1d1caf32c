//! What a subscription yields: messages, and reports of lost ones.

use std::fmt;

use crate::Message;

/// An item from a subscription: a message, a report of lost messages, or the end of the subscription.
///
/// A loss is reported at the point where the messages are missing.
///
/// ```
/// use pubsub::Event;
///
/// fn describe(event: Event) -> String {
///     match event {
///         Event::Message(message) => format!("a message on {}", message.topic()),
///         Event::Lagged(lost) => format!("{lost} messages were lost"),
///         Event::Gap(cause) => format!("messages may be missing: {cause}"),
///         Event::Closed => "no more events".to_owned(),
///     }
/// }
///
/// assert_eq!(describe(Event::Lagged(3)), "3 messages were lost");
/// ```
#[derive(Clone, Debug)]
pub enum Event {
    /// A message whose topic matches the pattern.
    Message(Message),
    /// Exactly this many messages were lost at this point in the subscription, because they arrived faster than the
    /// subscriber read them.
    Lagged(u64),
    /// An unknown number of messages may have been lost at this point in the subscription. The subscription continues
    /// with later messages.
    Gap(Cause),
    /// The subscription is closed. This is the last event.
    Closed,
}

/// Why messages may be missing.
// `repr(u64)` makes this as wide as the other payloads of `Event`. Events are then copied by whole words,
// which is twice as fast.
#[repr(u64)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Cause {
    /// The connection to the server was lost and has been restored.
    Disconnected,
    /// The topic has moved to another server node.
    Moved,
    /// The server dropped messages because this process read them too slowly.
    Overrun,
    /// The messages to replay are no longer stored.
    Expired,
    /// The bus received data that it cannot decode, such as a message in the format of a newer version of this crate.
    /// On Kafka, this also covers other persistent errors in reading a topic.
    Unreadable,
    /// This process is not authorized to read the topic. Messages start to arrive once access is granted.
    Forbidden,
}

impl Event {
    /// Returns the message, if the event is one.
    #[must_use]
    pub fn message(self) -> Option<Message> {
        match self {
            Self::Message(message) => Some(message),
            Self::Lagged(_) | Self::Gap(_) | Self::Closed => None,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disconnected => "the connection was lost",
            Self::Moved => "the topic moved to another node",
            Self::Overrun => "messages arrived faster than they were read",
            Self::Expired => "the messages are no longer kept",
            Self::Forbidden => "this process may not read the topic",
            Self::Unreadable => "a message could not be read",
        })
    }
}
