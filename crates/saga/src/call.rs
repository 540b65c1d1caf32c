//! The context that a step is called with ([`Call`]), and the idempotency key of its effect ([`Key`]).

use std::{fmt, ops::Deref, sync::Arc};

use crate::{SagaId, plan::Plan};

/// The context that a step or compensation receives: your services, and the call's idempotency key.
///
/// It dereferences to the services that you gave the [`Engine`](crate::Engine), so you can use their fields
/// directly:
///
/// ```
/// use saga::{Call, HandlerResult};
///
/// struct Shop {
///     price: u32,
/// }
///
/// async fn quote(total: &mut u32, shop: &Call<Shop>) -> HandlerResult {
///     *total += shop.price;
///     Ok(())
/// }
/// ```
pub struct Call<S = ()> {
    pub(crate) saga: SagaId,
    pub(crate) context: Arc<SagaContext<S>>,
    /// The index of the step in the plan.
    pub(crate) step: usize,
    pub(crate) is_undo: bool,
    pub(crate) attempt: u32,
    /// Whether an earlier owner may have called the step, or a call was postponed.
    pub(crate) is_repeated: bool,
}

/// The data that all sagas of an engine share.
pub(crate) struct SagaContext<S> {
    pub(crate) plan: Plan,
    pub(crate) services: Arc<S>,
}

/// The idempotency key of a step or compensation. It is the same for every attempt, even after a crash or in
/// another process.
///
/// It displays as `order-17/charge/do` or `order-17/charge/undo`. Pass that string to services that accept an
/// idempotency key, such as a payment provider. It does not include the log's name, so if two kinds of saga call
/// the same service, give them different ids or step names.
///
/// ```
/// let key = saga::Key { saga: "order-17", step: "charge", is_undo: true };
/// assert_eq!(key.to_string(), "order-17/charge/undo");
/// assert_eq!(key.of_step().to_string(), "order-17/charge/do");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Key<'a> {
    /// The id of the saga.
    pub saga: &'a str,
    /// The name of the step that is being run or compensated.
    pub step: &'a str,
    /// `true` for the key of a compensation, and `false` for the key of the step itself.
    pub is_undo: bool,
}

impl<S> Call<S> {
    /// A call before the first step. A saga that runs its steps one after the other reuses it, since cloning
    /// the shared data costs more than the rest of a call.
    pub(crate) fn new(saga: &SagaId, context: &Arc<SagaContext<S>>) -> Self {
        Self {
            saga: saga.clone(),
            context: Arc::clone(context),
            step: 0,
            is_undo: false,
            attempt: 1,
            is_repeated: false,
        }
    }

    /// Moves on to the first attempt at a step or compensation.
    pub(crate) const fn begin(&mut self, step: usize, is_undo: bool, is_repeated: bool) {
        self.step = step;
        self.is_undo = is_undo;
        self.attempt = 1;
        self.is_repeated = is_repeated;
    }

    /// Returns the idempotency key for this step or compensation.
    #[must_use]
    pub fn key(&self) -> Key<'_> {
        Key {
            saga: self.saga.as_str(),
            step: self.context.plan.name(self.step),
            is_undo: self.is_undo,
        }
    }

    /// The id of the saga.
    #[must_use]
    pub const fn saga(&self) -> &SagaId {
        &self.saga
    }

    /// Returns the number of this attempt, starting at 1. Attempts are counted per process. A
    /// [postponed](crate::Error::with_retry_after) call does not count as an attempt.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns `true` if the step has never been called before in this saga, by any process. A call that was
    /// postponed also counts as an earlier call. On the first call, the step cannot have had an effect yet, so
    /// a [refusal](crate::RetryClass::Refused) needs no compensation. This relies on the log: if a failover
    /// loses its last records, the calls of two owners can both count as the first.
    ///
    /// For example, a payment step can fail immediately if its circuit breaker is open on the first call,
    /// because there is nothing to refund yet. On later calls, it asks to be retried:
    ///
    /// ```
    /// use saga::{Call, HandlerError};
    ///
    /// fn on_open_circuit<S>(call: &Call<S>) -> HandlerError {
    ///     let why = "the bank does not respond";
    ///     if call.is_first() { HandlerError::permanent(why) } else { HandlerError::transient(why) }
    /// }
    /// ```
    #[must_use]
    pub const fn is_first(&self) -> bool {
        self.attempt == 1 && !self.is_repeated
    }

    /// Returns your services. You can also reach them by dereferencing the call.
    #[must_use]
    pub fn services(&self) -> &S {
        &self.context.services
    }
}

impl<S> Deref for Call<S> {
    type Target = S;

    fn deref(&self) -> &S {
        self.services()
    }
}

backends::impl_debug!(<S> Call { key: key(), attempt });

impl<'a> Key<'a> {
    /// Parses a key from its string form. Returns `None` if `text` is not a valid key.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        // The text is split from the right, because the id of a saga may contain slashes.
        let (rest, direction) = text.rsplit_once('/')?;
        let (saga, step) = rest.rsplit_once('/')?;

        let is_undo = match direction {
            "do" => false,
            "undo" => true,
            _ => return None,
        };

        (!saga.is_empty() && !step.is_empty()).then_some(Self { saga, step, is_undo })
    }

    /// Returns a copy of this key with `is_undo` set to `false`. Use it in a compensation to look up what the
    /// step did, if the service has a [`Barrier`](crate::Barrier). A payment provider's search can miss a recent
    /// charge, so create a payment in an earlier step, and refund it by its id.
    ///
    /// Never send the result as the compensation's idempotency key: send [`Call::key`]. A payment provider that
    /// sees the charge's key again rejects the refund, or replays the charge's response and refunds nothing.
    #[must_use]
    pub const fn of_step(self) -> Self {
        Self {
            is_undo: false,
            ..self
        }
    }
}

impl fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.is_undo { "undo" } else { "do" };
        write!(f, "{}/{}/{direction}", self.saga, self.step)
    }
}

#[test]
fn keys_round_trip_even_if_the_saga_id_has_slashes() {
    for (saga, is_undo) in [("order-17", false), ("a/b", true), ("x/charge", false)] {
        let key = Key {
            saga,
            step: "charge",
            is_undo,
        };
        assert_eq!(Key::parse(&key.to_string()), Some(key));
    }

    assert_eq!(
        Key {
            saga: "a",
            step: "b",
            is_undo: true
        }
        .to_string(),
        "a/b/undo"
    );

    for text in ["", "a", "a/do", "/a/do", "a//do", "a/b/done"] {
        assert_eq!(Key::parse(text), None, "{text}");
    }
}
