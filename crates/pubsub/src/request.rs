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
/// Replies arrive on topics below an inbox of the requester. A service that receives a request publishes the
/// message that [`reply`] creates from it.
///
/// ```
/// # let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build()?;
/// # runtime.block_on(async {
/// use std::time::Duration;
/// use pubsub::{Bus, Memory, Message, Options, Requester};
///
/// let bus = Memory::new();
/// let mut questions = bus.subscribe(&"double".parse()?, Options::new()).await?;
/// let answering = bus.clone();
/// tokio::spawn(async move {
///     while let Some(event) = questions.next().await {
///         // After a loss, the requester times out and asks again.
///         let pubsub::Event::Message(question) = event else { continue };
///         let answer = [question.payload().as_ref(), question.payload().as_ref()].concat();
///         if let Some(reply) = pubsub::reply(&question, answer) {
///             let _ = answering.publish(reply).await;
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
    inbox: String,
    last: AtomicU64,
    waiting: Arc<PendingRequests>,
    task: AbortHandle,
}

/// The waiting callers, by the number of their request.
type PendingRequests = Mutex<HashMap<u64, oneshot::Sender<Message>>>;

/// Creates the reply to a request. Returns `None` if the message does not ask for a reply.
pub fn reply(to: &Message, payload: impl Into<Bytes>) -> Option<Message> {
    let topic = std::str::from_utf8(to.header(REPLY_TO)?).ok()?;
    Some(Message::new(&Topic::parse(topic).ok()?, payload))
}

impl<B: Bus> Requester<B> {
    /// Creates a requester with a unique inbox. Needs a Tokio runtime with time enabled.
    ///
    /// On Kafka, the inbox is a Kafka topic that remains afterwards. Use [`with_inbox`](Self::with_inbox) to
    /// let several requesters share one.
    ///
    /// # Errors
    ///
    /// Those of [`Bus::subscribe`].
    pub async fn new(bus: B) -> Result<Self> {
        let inbox = format!("reply-{:016x}", RandomState::new().hash_one(0));
        Self::with_inbox(bus, &Topic::parse(&inbox)?).await
    }

    /// Creates a requester with an inbox below this topic.
    ///
    /// # Errors
    ///
    /// Those of [`Bus::subscribe`].
    pub async fn with_inbox(bus: B, inbox: &Topic) -> Result<Self> {
        let inbox = format!("{inbox}.{:016x}", RandomState::new().hash_one(0));
        let mut replies = bus
            .subscribe(&Pattern::parse(&format!("{inbox}.*"))?, Options::new())
            .await?;
        let waiting = Arc::new(PendingRequests::default());
        let end = FailOnEnd(Arc::downgrade(&waiting));

        let task = tokio::spawn(async move {
            // A lost reply makes its request time out.
            while let Some(event) = replies.next().await {
                if let Event::Message(reply) = event {
                    hand_over(&end.0, reply);
                }
            }
        });

        Ok(Self {
            bus,
            inbox,
            last: AtomicU64::new(0),
            waiting,
            task: task.abort_handle(),
        })
    }

    /// Publishes a request and returns the first reply.
    ///
    /// Cancel-safe, except that a dropped call may have published the request.
    ///
    /// # Errors
    ///
    /// `Timeout` if no reply arrives in time; the request may have been handled. Otherwise those of
    /// [`Bus::publish`].
    pub async fn request(&self, message: Message, within: Duration) -> Result<Message> {
        let number = self.last.fetch_add(1, Ordering::Relaxed);
        let (sender, reply) = oneshot::channel();
        self.waiting.lock().insert(number, sender);

        let _forget = RequestGuard(&self.waiting, number);
        if self.task.is_finished() {
            return Err(self
                .error(ErrorKind::Closed, "the bus was closed")
                .with_retry(Retry::Never));
        }

        let message = message
            .without_header(REPLY_TO)
            .with_header(REPLY_TO, format!("{}.{number}", self.inbox));

        let answered = timeout(within, async {
            self.bus.publish(message).await?;
            reply
                .await
                .map_err(|_| self.error(ErrorKind::Closed, "the bus was closed"))
        });

        answered
            .await
            .unwrap_or_else(|_| Err(self.error(ErrorKind::Timeout, "no reply in time")))
    }

    fn error(&self, kind: ErrorKind, text: &str) -> Error {
        Error::new(kind, self.bus.capability().backend, "request", text).with_retry(Retry::Ambiguous)
    }
}

fn hand_over(waiting: &Weak<PendingRequests>, reply: Message) {
    let number = reply
        .topic()
        .as_str()
        .rsplit('.')
        .next()
        .and_then(|number| number.parse().ok());

    let (Some(waiting), Some(number)) = (waiting.upgrade(), number) else {
        return;
    };

    let sender = waiting.lock().remove(&number);
    if let Some(sender) = sender {
        // The send fails only if the caller has given up.
        let _ = sender.send(reply);
    }
}

/// Fails all waiting requests when no more replies can arrive.
struct FailOnEnd(Weak<PendingRequests>);

impl Drop for FailOnEnd {
    fn drop(&mut self) {
        if let Some(waiting) = self.0.upgrade() {
            waiting.lock().clear();
        }
    }
}

/// Removes a request when its call ends or is dropped.
struct RequestGuard<'a>(&'a PendingRequests, u64);

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl<B> Drop for Requester<B> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

backends::impl_debug!(<B: fmt::Debug> Requester { bus, inbox });
