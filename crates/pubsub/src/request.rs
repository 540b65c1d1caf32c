//! Request and reply on top of any bus.
//!
//! A requester subscribes to `<inbox>.*`, and names `<inbox>.<number>` in the `reply-to` header of each
//! request. A background task passes each reply to the caller that waits for that number.

use std::{
    collections::HashMap,
    fmt,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Result, Retry};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::oneshot, task::AbortHandle, time::timeout};

use crate::{Bus, Event, Message, Options, Pattern, Topic};

/// The header with the topic for the reply.
const REPLY_TO: &str = "reply-to";

/// Publishes requests, and waits for the first reply to each.
///
/// Each requester has an *inbox*, a topic prefix under which its replies arrive. To answer a request, create a
/// message with [`reply`] and publish it.
///
/// ```
/// # let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build()?;
/// # runtime.block_on(async {
/// use std::time::Duration;
/// use pubsub::{Bus, Memory, Message, Options, Requester};
///
/// let bus = Memory::new();
/// let mut requests = bus.subscribe(&"double".parse()?, Options::new()).await?;
/// let responder = bus.clone();
/// tokio::spawn(async move {
///     while let Some(event) = requests.next().await {
///         // After a loss, the requester times out and retries.
///         let pubsub::Event::Message(request) = event else { continue };
///         let doubled = [request.payload().as_ref(), request.payload().as_ref()].concat();
///         if let Some(reply) = pubsub::reply(&request, doubled) {
///             let _ = responder.publish(reply).await;
///         }
///     }
/// });
///
/// let requester = Requester::new(bus).await?;
/// let reply = requester.request(Message::new(&"double".parse()?, "ab"), Duration::from_secs(5)).await?;
/// assert_eq!(reply.payload(), "abab");
/// # Ok::<(), pubsub::Error>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Requester<B> {
    bus: B,
    /// The topic below which the replies arrive.
    inbox: String,
    next_number: AtomicU64,
    pending: Arc<PendingRequests>,
    /// The task that passes replies to the callers.
    task: AbortHandle,
}

/// The waiting callers, by the number of their request.
type PendingRequests = Mutex<HashMap<u64, oneshot::Sender<Message>>>;

/// Creates the reply to a request. Returns `None` if the message does not request a reply.
pub fn reply(request: &Message, payload: impl Into<Bytes>) -> Option<Message> {
    let topic = std::str::from_utf8(request.header(REPLY_TO)?).ok()?;
    Some(Message::new(&Topic::parse(topic).ok()?, payload))
}

impl<B: Bus> Requester<B> {
    /// Creates a requester with a unique inbox, which is the topic prefix under which its replies arrive. Needs a
    /// Tokio runtime with time enabled.
    ///
    /// On Kafka, the inbox is a Kafka topic that is not deleted when the requester is dropped. Use
    /// [`with_inbox`](Self::with_inbox) to let several requesters share one inbox.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::ErrorKind::Closed) if the bus is closed, or a connection error.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: a dropped call leaves no subscription behind.
    pub async fn new(bus: B) -> Result<Self> {
        let inbox = format!("reply-{:016x}", random_id());
        Self::with_inbox(bus, &Topic::parse(&inbox)?).await
    }

    /// Creates a requester whose replies arrive on subtopics of `inbox`.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::ErrorKind::Closed) if the bus is closed, or a connection error.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: a dropped call leaves no subscription behind.
    pub async fn with_inbox(bus: B, inbox: &Topic) -> Result<Self> {
        // Several requesters may share `inbox`, so each adds a random token of its own.
        let inbox = format!("{inbox}.{:016x}", random_id());
        let pattern = Pattern::parse(&format!("{inbox}.*"))?;
        let mut replies = bus.subscribe(&pattern, Options::new()).await?;

        let pending = Arc::new(PendingRequests::default());
        let dispatcher = Dispatcher {
            pending: Arc::downgrade(&pending),
        };

        let task = tokio::spawn(async move {
            // A lost reply makes its request time out.
            while let Some(event) = replies.next().await {
                if let Event::Message(reply) = event {
                    dispatcher.dispatch(reply);
                }
            }
        });

        Ok(Self {
            bus,
            inbox,
            next_number: AtomicU64::new(0),
            pending,
            task: task.abort_handle(),
        })
    }

    /// Publishes a request and returns the first reply.
    ///
    /// Cancel safe, except that a dropped call may have published the request.
    ///
    /// # Errors
    ///
    /// [`Timeout`](crate::ErrorKind::Timeout) if no reply arrives within `max_wait`. The request may still have
    /// been handled. [`Closed`](crate::ErrorKind::Closed) if the bus is closed. Otherwise the error with which
    /// [`Bus::publish`] failed.
    pub async fn request(&self, message: Message, max_wait: Duration) -> Result<Message> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.pending.lock().insert(number, sender);

        // Removes the sender again on every way out, including a dropped call.
        let _guard = RequestGuard {
            pending: &self.pending,
            number,
        };
        // The task exits when the bus is closed. Check after the insert, so that we cannot miss that. If the task
        // exits later, it drops its `Dispatcher`, which removes the sender and so fails the wait below.
        if self.task.is_finished() {
            return Err(self
                .error(ErrorKind::Closed, "the bus was closed")
                .with_retry(Retry::Never));
        }

        // A message that is forwarded may already have a `reply-to` header, which must not stay.
        let message = message
            .without_header(REPLY_TO)
            .with_header(REPLY_TO, format!("{}.{number}", self.inbox));

        let exchange = async {
            self.bus.publish(message).await?;
            receiver
                .await
                .map_err(|_| self.error(ErrorKind::Closed, "the bus was closed"))
        };

        match timeout(max_wait, exchange).await {
            Ok(result) => result,
            Err(_) => Err(self.error(ErrorKind::Timeout, "no reply arrived before the timeout")),
        }
    }

    /// Creates an ambiguous error, because the request may have been published and handled.
    fn error(&self, kind: ErrorKind, text: &str) -> Error {
        Error::new(kind, self.bus.capability().backend, "request", text).with_retry(Retry::Ambiguous)
    }
}

/// Passes replies to the callers that wait for them. Dropping it fails all waiting requests, because no more
/// replies can arrive.
struct Dispatcher {
    pending: Weak<PendingRequests>,
}

impl Dispatcher {
    fn dispatch(&self, reply: Message) {
        let Some(number) = request_number(&reply) else {
            return;
        };
        let Some(pending) = self.pending.upgrade() else {
            return;
        };

        // There is no sender for a second reply, or for one that comes after the timeout.
        let sender = pending.lock().remove(&number);
        if let Some(sender) = sender {
            // The send fails only if the caller has given up.
            let _ = sender.send(reply);
        }
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        if let Some(pending) = self.pending.upgrade() {
            pending.lock().clear();
        }
    }
}

/// Removes a request when its call returns or is dropped.
struct RequestGuard<'a> {
    pending: &'a PendingRequests,
    number: u64,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.pending.lock().remove(&self.number);
    }
}

impl<B> Drop for Requester<B> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

backends::impl_debug!(<B: fmt::Debug> Requester { bus, inbox });

/// Returns the number of the request that a reply belongs to, which is the last token of its topic.
fn request_number(reply: &Message) -> Option<u64> {
    reply.topic().tokens().next_back()?.parse().ok()
}

fn random_id() -> u64 {
    // Each `RandomState` has keys of its own.
    RandomState::new().hash_one(0)
}
