//! Messages, and what a backend attaches to them: the origin that numbers them, and the receipt through which
//! they are acknowledged.

use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::{Error, ErrorKind, Result};
use bytes::Bytes;

use crate::{Headers, Topic};

/// A message: a topic, a payload, and optionally a key, headers and an id. Cloning is cheap.
///
/// ```
/// use pubsub::{Message, Topic};
///
/// let topic: Topic = "orders.eu.created".parse()?;
/// let message = Message::new(&topic, "{}").with_key("order-7").with_header("content-type", "application/json");
/// assert_eq!(message.payload(), "{}");
/// assert_eq!(message.header("content-type"), Some(&b"application/json"[..]));
/// # Ok::<(), pubsub::Error>(())
/// ```
#[derive(Clone)]
pub struct Message(Arc<Body>);

#[derive(Clone, Debug)]
struct Body {
    topic: Topic,
    payload: Bytes,
    origin: Origin,
    receipt: Option<Receipt>,
    attributes: Option<Box<Attributes>>,
}

/// The parts that many messages do not have.
#[derive(Clone, Debug, Default)]
struct Attributes {
    headers: Headers,
    key: Option<Bytes>,
    id: Option<Bytes>,
    /// Whether a header was too long for `headers`. Such a message cannot be published.
    has_oversized_header: bool,
}

/// The attributes of messages without any.
static NO_ATTRIBUTES: Attributes = Attributes {
    headers: Headers::NONE,
    key: None,
    id: None,
    has_oversized_header: false,
};

/// Identifies a message by its publisher and sequence number.
///
/// Each handle of a bus is a publisher, and numbers its messages from 1. A subscription that receives all
/// messages of a publisher can therefore detect each loss as a missing number. A
/// [`Lagged`](crate::Event::Lagged) or [`Gap`](crate::Event::Gap) event reports the loss where it occurred. A
/// number is also missing if the call that published the message failed or was dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Origin {
    /// The random id of the bus handle that published the message, or 0 if it has not been published.
    pub publisher: u64,
    /// The message's sequence number, starting at 1 for each publisher, or 0 if it has not been published.
    pub sequence: u64,
}

/// Receives acknowledgements for messages. A backend that stores messages implements this.
pub trait Acknowledge: fmt::Debug + Send + Sync {
    /// Called just before the message at `position` is delivered to a subscriber. Return `false` to skip the message,
    /// for example because its partition has been reassigned to another process.
    fn claim(&self, position: u64) -> bool;

    /// Called when the message at this position is acknowledged, possibly more than once and in any order.
    fn acknowledge(&self, position: u64);
}

/// Holds a message's position in a backend that stores messages, and the callback that acknowledges the message.
#[derive(Clone, Debug)]
pub struct Receipt {
    /// The callback to notify when the message is acknowledged, or `None` if the backend needs no acknowledgement.
    pub log: Option<Arc<dyn Acknowledge>>,
    /// The position that the backend has assigned to the message, such as a Kafka offset.
    pub position: u64,
}

impl Receipt {
    /// Tells the backend that a subscriber is about to receive the message, and returns whether it may.
    pub(crate) fn claim(&self) -> bool {
        self.log.as_ref().is_none_or(|log| log.claim(self.position))
    }

    pub(crate) fn acknowledge(&self) {
        if let Some(log) = &self.log {
            log.acknowledge(self.position);
        }
    }
}

impl Message {
    /// Creates a message without a key or headers.
    pub fn new(topic: &Topic, payload: impl Into<Bytes>) -> Self {
        MessageBuilder::new(topic.clone(), payload.into(), Origin::default()).build()
    }

    /// Sets the key, which says what the message is about, such as an order id. Messages with the same key keep their
    /// order on partitioned backends. With [`Overflow::Conflate`](crate::Overflow::Conflate), a new message replaces
    /// the queued one that has the same key.
    #[must_use]
    pub fn with_key(self, key: impl Into<Bytes>) -> Self {
        self.modify(|body| body.attributes_mut().key = Some(key.into()))
    }

    /// Sets an id, which receivers can use to detect duplicates. By default, the id is the message's [`Origin`] (its
    /// publisher and sequence number).
    #[must_use]
    pub fn with_id(self, id: impl Into<String>) -> Self {
        self.modify(|body| body.attributes_mut().id = Some(Bytes::from(id.into())))
    }

    /// Adds a header. Several headers may have the same name, but [`header`](Self::header) returns only the first of
    /// them.
    ///
    /// If the name is longer than 65,535 bytes, or the value has 4 GiB or more, the header is not added, and publishing
    /// the message fails with [`Invalid`](ErrorKind::Invalid).
    #[must_use]
    pub fn with_header(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.modify(|body| {
            let attributes = body.attributes_mut();
            if !attributes.headers.push(name, value.as_ref()) {
                attributes.has_oversized_header = true;
            }
        })
    }

    /// Removes all headers with this name, which may come from another message.
    pub(crate) fn without_header(self, name: &str) -> Self {
        if self.header(name).is_some() {
            self.modify(|body| body.attributes_mut().headers.remove(name))
        } else {
            self
        }
    }

    /// Returns the topic under which the message was published.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        &self.0.topic
    }

    /// Returns the payload.
    #[must_use]
    pub fn payload(&self) -> &Bytes {
        &self.0.payload
    }

    /// Returns the key, if there is one.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        self.attributes().key.as_ref()
    }

    /// Returns all headers.
    #[must_use]
    pub fn headers(&self) -> &Headers {
        &self.attributes().headers
    }

    /// Returns the value of the first header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers().get(name)
    }

    /// Returns the publisher and the sequence number.
    #[must_use]
    pub fn origin(&self) -> Origin {
        self.0.origin
    }

    /// Returns the id set by [`with_id`](Self::with_id), or the [`Origin`] as a string if no id was set.
    #[must_use]
    pub fn id(&self) -> String {
        match self.explicit_id() {
            Some(id) => String::from_utf8_lossy(id).into_owned(),
            None => self.0.origin.to_string(),
        }
    }

    /// Acknowledges the message. This has an effect only with [`Acks::Manual`](crate::Acks::Manual), and only the
    /// first time.
    pub fn ack(&self) {
        if let Some(receipt) = &self.0.receipt {
            receipt.acknowledge();
        }
    }

    pub(crate) fn receipt(&self) -> Option<&Receipt> {
        self.0.receipt.as_ref()
    }

    /// Returns whether a backend waits for the acknowledgement of the message.
    pub(crate) fn needs_ack(&self) -> bool {
        self.receipt().is_some_and(|receipt| receipt.log.is_some())
    }

    /// Returns the id, if one was set.
    pub(crate) fn explicit_id(&self) -> Option<&Bytes> {
        self.attributes().id.as_ref()
    }

    /// Sets the origin, unless the message has one: a forwarded message keeps its origin. The receipt is
    /// removed, because only the original message can be acknowledged.
    #[inline]
    pub(crate) fn stamped(self, origin: impl FnOnce() -> Origin) -> Self {
        // A publisher of 0 marks a message that was never published.
        let is_new = self.0.origin.publisher == 0;
        // Nothing would change, and `modify` might copy the message.
        if !is_new && self.0.receipt.is_none() {
            return self;
        }

        self.modify(|body| {
            body.receipt = None;
            if is_new {
                body.origin = origin();
            }
        })
    }

    fn attributes(&self) -> &Attributes {
        self.0.attributes.as_deref().unwrap_or(&NO_ATTRIBUTES)
    }

    /// Changes the message, copying it only if it is shared.
    #[inline(always)]
    fn modify(mut self, change: impl FnOnce(&mut Body)) -> Self {
        let body = match Arc::get_mut(&mut self.0) {
            Some(body) => body,
            None => unshare(&mut self.0),
        };
        change(body);
        self
    }
}

/// Checks that `message` has all the headers that it was given. Call this before you [stamp](Publisher::stamp) it.
/// `backend` is the name of your backend, for the error.
///
/// # Errors
///
/// [`Invalid`](ErrorKind::Invalid) if a header was too long for [`Message::with_header`].
#[inline]
pub fn check_headers(message: &Message, backend: &'static str) -> Result<()> {
    if message.attributes().has_oversized_header {
        let text = "a header is too long: its name may have 65,535 bytes, and its value less than 4 GiB";
        return Err(Error::new(ErrorKind::Invalid, backend, "publish", text));
    }
    Ok(())
}

/// Copies a shared body. This is a separate function because it is much longer than the usual path.
#[cold]
fn unshare(body: &mut Arc<Body>) -> &mut Body {
    Arc::make_mut(body)
}

impl Body {
    fn attributes_mut(&mut self) -> &mut Attributes {
        self.attributes.get_or_insert_default()
    }
}

/// Builds a message from the data that a backend received.
#[derive(Debug)]
pub struct MessageBuilder(Body);

impl MessageBuilder {
    /// Creates a builder for a message without a key, headers or an id.
    #[must_use]
    pub fn new(topic: Topic, payload: Bytes, origin: Origin) -> Self {
        Self(Body {
            topic,
            payload,
            origin,
            receipt: None,
            attributes: None,
        })
    }

    /// Sets the key.
    #[must_use]
    pub fn key(mut self, key: Option<Bytes>) -> Self {
        // `attributes_mut` allocates, so this setter and the next two call it only if there is a value.
        if key.is_some() {
            self.0.attributes_mut().key = key;
        }
        self
    }

    /// Sets an explicit id. With `None`, the id is the message's [`Origin`] (its publisher and sequence number).
    #[must_use]
    pub fn id(mut self, id: Option<Bytes>) -> Self {
        if id.is_some() {
            self.0.attributes_mut().id = id;
        }
        self
    }

    /// Sets the headers.
    #[must_use]
    pub fn headers(mut self, headers: Headers) -> Self {
        if !headers.is_empty() {
            self.0.attributes_mut().headers = headers;
        }
        self
    }

    /// Attaches the receipt that is used to acknowledge the message to the backend.
    #[must_use]
    pub fn receipt(mut self, receipt: Receipt) -> Self {
        self.0.receipt = Some(receipt);
        self
    }

    /// Returns the message.
    #[must_use]
    pub fn build(self) -> Message {
        Message(Arc::new(self.0))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.publisher, self.sequence)
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message")
            .field("topic", &self.0.topic)
            .field("id", &self.id())
            .field("key", &self.key())
            .field("headers", self.headers())
            .field("payload", &format_args!("{} bytes", self.0.payload.len()))
            .finish()
    }
}

/// Assigns an [`Origin`] to each message that a bus handle publishes. The origin consists of a random publisher id
/// and a sequence number that starts at 1.
#[derive(Debug)]
pub struct Publisher {
    id: u64,
    last_sequence: AtomicU64,
}

impl Publisher {
    /// Sets the message's [`Origin`] to this publisher's id and the next sequence number. A message that has been
    /// published before, such as one that you forward, keeps its origin.
    #[must_use]
    #[inline]
    pub fn stamp(&self, message: Message) -> Message {
        message.stamped(|| Origin {
            publisher: self.id,
            sequence: self.last_sequence.fetch_add(1, Ordering::Relaxed) + 1,
        })
    }
}

/// Each call creates a publisher with a new random number.
impl Default for Publisher {
    fn default() -> Self {
        Self {
            // `RandomState` is the source of randomness. The number 0 is reserved for unpublished messages.
            id: RandomState::new().hash_one(0).max(1),
            last_sequence: AtomicU64::new(0),
        }
    }
}
