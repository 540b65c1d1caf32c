//! The contracts of a provider, which sends messages, and of the guards in front of it.

use std::{fmt, pin::Pin, sync::Arc, time::Duration};

use circuit_breaker::{CircuitBreaker, State};
use clock::{Clock, Time};
use rate_limiter::{Direct, Part};

use crate::{
    content::Content,
    notification::{Channel, Priority, RecipientId},
    profile::Profile,
};

/// A boxed future, as the methods of object-safe traits return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The longest that a worker waits for a guard with a message in hand. For a longer wait, it postpones the message.
pub(crate) const MAX_WORKER_WAIT: Duration = Duration::from_secs(1);

/// A message to one recipient over one channel, for one attempt.
#[derive(Clone, Debug)]
pub struct OutgoingMessage {
    /// The id of the notification.
    pub id: u64,
    /// The channel.
    pub channel: Channel,
    /// The recipient.
    pub to: RecipientId,
    /// The tenant that sends it.
    pub tenant: u32,
    /// The index of its category.
    pub category: u8,
    /// How urgent it is.
    pub priority: Priority,
    /// The number of the attempt, from 1; 255 stands for all later ones.
    pub attempt: u8,
    /// How often it was sent again from the dead letters. After 255 comes 1.
    pub round: u8,
    /// Whether an earlier attempt may have arrived, as its outcome is unknown.
    pub repeat: bool,
    /// Since when it has been due.
    pub queued: Time,
    /// When its notification first became due. A retry or a postponement moves `queued`, but not this time. If the
    /// queue was opened again meanwhile, it is estimated from the default [lifetime](crate::Settings::lifetime).
    pub first_queued: Time,
    /// When its lifetime ends.
    pub expires: Time,
    /// What it says.
    pub content: Option<Arc<Content>>,
    /// Identifies the message in [`Settled`](crate::backend::Settled).
    pub handle: u64,
}

impl OutgoingMessage {
    /// The name of the message, by which the receiving side recognizes repetitions.
    ///
    /// All attempts have the same name. A message that is sent again from the dead letters has a new one, so
    /// that it is not taken for a repetition.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{:x}.{}.{}", self.id, self.round, self.channel)
    }

    /// Whether this is a dead letter that is sent again.
    pub(crate) const fn was_dead(&self) -> bool {
        self.round > 0
    }
}

/// The outcome of an attempt.
///
/// The providers of this crate read their server's replies like this:
///
/// | reply | outcome |
/// |---|---|
/// | temporary: SMTP 4xx, HTTP 425, 429, 503, or any rejection with `Retry-After` | `Later` |
/// | SMTP 4.1.x or 4.2.x for the recipient, such as a full mailbox | `RecipientDeferred` |
/// | HTTP 401 or 403 from a push service, as for a subscription to another key | `RecipientDeferred` |
/// | an SMS gateway is not at its URL: HTTP 404, 405, 410, 421, 426, or a redirect other than 303 | `Later` |
/// | the same from a push service, except for 404 and 410 | `RecipientDeferred` |
/// | your account is rejected: SMTP 530, 534, 535, 538, or HTTP 401, 402, 403, 407 | `Later` |
/// | a mail server rejects the sender, denies relaying, or reports a daily limit (5.4.5) | `Later` |
/// | a mail server that has accepted other mails denies relaying to this recipient | `RecipientDeferred` |
/// | HTTP 303, 408, 500, 502, 504, 409 from an SMS gateway for a retry, or no reply | `Unknown`, so the retry is marked as a duplicate |
/// | SMTP 5.1.x for the recipient, or HTTP 404, 410 from a push service | `Gone` |
/// | any other rejection | `Refused`, which makes a dead letter |
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the message may not have been sent"]
pub enum Outcome {
    /// The provider has accepted the message.
    Sent,
    /// The provider has not accepted the message, and may do so later.
    Later {
        /// The pause that the provider requested, if any.
        after: Option<Duration>,
        /// The reason, in the provider's words.
        why: Box<str>,
    },
    /// Like `Later`, for a cause that concerns only this recipient, such as a full mailbox. [Guards](Guard) are told
    /// that the provider works, so a circuit breaker does not stop the messages to others.
    RecipientDeferred {
        /// The pause that the provider requested, if any.
        after: Option<Duration>,
        /// The reason, in the provider's words.
        why: Box<str>,
    },
    /// The message has waited in vain for its turn, such as for a free connection, and nothing of it was sent. This
    /// counts as no attempt and no failure: the next provider is tried, and then this one again without a backoff.
    Busy,
    /// It is unknown whether the provider has the message: the connection broke, or no reply came.
    Unknown {
        /// The pause that the provider requested, if any. It can only lengthen the backoff, because each retry may
        /// be a duplicate.
        after: Option<Duration>,
        /// What was observed.
        why: Box<str>,
    },
    /// The provider will never accept the message.
    Refused {
        /// The reason, in the provider's words.
        why: Box<str>,
    },
    /// The address no longer exists. Nothing is sent there until an address is saved again.
    Gone {
        /// The reason, in the provider's words.
        why: Box<str>,
    },
    /// The recipient has no address on this channel.
    NoAddress,
}

/// Sends the messages of one channel.
///
/// A provider must not block. It neither retries nor checks preferences, as the [`Center`](crate::Center)
/// does both.
///
/// ```
/// use notification::{BoxFuture, Outcome, OutgoingMessage, Provider};
///
/// #[derive(Debug)]
/// struct Console;
///
/// impl Provider for Console {
///     fn name(&self) -> &str {
///         "console"
///     }
///
///     fn send<'a>(&'a self, message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
///         Box::pin(async move {
///             println!("to {:?}: {:?}", message.to, message.content);
///             Outcome::Sent
///         })
///     }
/// }
/// ```
pub trait Provider: fmt::Debug + Send + Sync + 'static {
    /// The name that operators see.
    fn name(&self) -> &str;

    /// The sender that recipients see, like `Shop <shop@example.com>`. The page to unsubscribe shows it.
    fn sender(&self) -> Option<String> {
        None
    }

    /// Whether messages are only recorded, and reach no recipient.
    fn is_recording(&self) -> bool {
        false
    }

    /// Whether a message to a recipient with this profile can arrive. The HTTP service refuses a notification
    /// that no provider can deliver. The default suits a provider that has addresses of its own.
    ///
    /// If no provider of a channel can reach a recipient, the message ends without taking a permit from a
    /// [`Guard`]. A recipient without a profile is left to `send`, and so does take one. During an outage, this is
    /// called under the lock of the queue, so it should not block.
    fn can_reach(&self, _profile: &Profile) -> bool {
        true
    }

    /// The workers that the provider needs.
    fn workers(&self) -> WorkerConfig {
        WorkerConfig::default()
    }

    /// Sends a message at once if that needs no waiting; else returns `None`, and [`send`](Self::send) is
    /// called.
    fn try_send(&self, _message: &OutgoingMessage) -> Option<Outcome> {
        None
    }

    /// Sends a message.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have sent the message.
    fn send<'a>(&'a self, message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome>;

    /// Like [`send`](Self::send), and reports to `wait` while the message waits for its turn, such as for a free
    /// connection. Workers call this method, so a provider that wraps another should forward it. The default
    /// calls `send`.
    ///
    /// # Cancel safety
    ///
    /// As for `send`.
    fn send_in_turn<'a>(
        &'a self,
        message: &'a OutgoingMessage,
        _wait: &'a dyn Wait,
    ) -> BoxFuture<'a, Outcome> {
        self.send(message)
    }
}

/// Tells the center what a message [waits for in a provider](Provider::send_in_turn), so that a cancellation or an
/// opt-out can still stop it, or so that it gets more time.
pub trait Wait: Sync {
    /// Begins a wait. Nothing of the message may be sent until it ends.
    fn begin(&self);

    /// Ends the wait, and returns whether the message may still be sent. If not, the provider has to return
    /// without sending it, and its outcome is ignored.
    #[must_use]
    fn end(&self) -> bool;

    /// Adds `extra` to the [timeout](crate::Builder::timeout) of this attempt, for a server that has the message and
    /// may be slow to confirm it. Only the first call counts, and only up to a quarter of the message's lifetime.
    fn extend_timeout(&self, extra: Duration);
}

/// The workers of a channel, and the size of their batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerConfig {
    /// Workers for all priorities: so many messages can be in flight at once.
    pub general: usize,
    /// Workers for CRITICAL messages alone, which would otherwise wait while all other workers are in slow
    /// calls.
    pub reserved: usize,
    /// The largest batch that a worker takes. It should be 1 for a provider that waits for a network.
    pub batch_size: usize,
}

impl Default for WorkerConfig {
    /// The default suits a provider behind a network.
    fn default() -> Self {
        Self {
            general: 16,
            reserved: 4,
            batch_size: 1,
        }
    }
}

/// A callback for the end of an attempt. It gets `true` if the provider works, even if that refused the
/// message.
///
/// It is dropped without a call if the provider was not called after all.
pub type AttemptCallback = Box<dyn FnOnce(bool) + Send>;

/// Decides whether a provider may be called now, like a rate limiter or a circuit breaker.
pub trait Guard: fmt::Debug + Send + Sync + 'static {
    /// Admits one message to the provider. The callback, if there is one, receives the outcome of the
    /// attempt.
    ///
    /// # Errors
    ///
    /// The time to wait before the next attempt.
    fn admit(&self) -> Result<Option<AttemptCallback>, Duration>;

    /// Estimates how long it takes until `count` more messages are admitted, without admitting any. Messages stay
    /// in the queue meanwhile, so that the most urgent one goes next. This is called under the lock of the queue,
    /// and must not block.
    ///
    /// The default is zero. Workers then take messages at once, and compete for admission regardless of priority.
    fn delay(&self, _count: u32) -> Duration {
        Duration::ZERO
    }

    /// Whether this guard holds messages back because the provider fails. Those that expire then become dead
    /// letters. It must not block either. The default is `false`.
    fn is_provider_down(&self) -> bool {
        false
    }
}

impl<C: Clock> Guard for Direct<C> {
    fn admit(&self) -> Result<Option<AttemptCallback>, Duration> {
        // A cost of 1 is valid for every limit.
        let decision = self.try_acquire(1).ok();
        match decision.and_then(|decision| decision.retry_after()) {
            Some(delay) => Err(delay),
            None => Ok(None),
        }
    }

    fn delay(&self, count: u32) -> Duration {
        let quotas = self.limit().parts().map(Part::quota);
        let Some(quota) = quotas.min_by_key(|quota| quota.burst()) else {
            return Duration::ZERO;
        };

        // The limiter answers only for what fits into a burst. The rest follows at the steady rate.
        let at_once = quota.burst().min(count.into()) as u32;
        let interval = quota.period().div_f64(quota.tokens() as f64);
        let wait = self
            .peek(at_once)
            .ok()
            .and_then(|decision| decision.retry_after());
        let wait = wait.unwrap_or_default();

        // This request is denied. Unlike a peek, it lets the limiter recover if its clock was set back.
        if count == 1 && wait >= Duration::from_millis(1) {
            let _ = self.try_allow();
        }
        wait.saturating_add(interval.saturating_mul(count - at_once))
    }
}

/// A circuit breaker should be the last guard: if one after it refuses the message, the breaker counts a
/// dropped call.
impl<C: Clock> Guard for CircuitBreaker<C> {
    fn admit(&self) -> Result<Option<AttemptCallback>, Duration> {
        let permit = self
            .try_acquire_owned()
            .map_err(|rejection| rejection.retry_after)?;

        Ok(Some(Box::new(move |works| {
            permit.record(if works {
                circuit_breaker::Outcome::Success
            } else {
                circuit_breaker::Outcome::Failure
            });
        })))
    }

    fn delay(&self, count: u32) -> Duration {
        /// A guess, as the messages behind a probe depend on its outcome.
        const PROBE_TIME: Duration = Duration::from_secs(1);

        let wait = self
            .check()
            .err()
            .map_or(Duration::ZERO, |rejection| rejection.retry_after);
        if count > 1 && self.is_provider_down() {
            return wait.max(PROBE_TIME);
        }
        wait
    }

    fn is_provider_down(&self) -> bool {
        self.state() != State::Closed
    }
}
