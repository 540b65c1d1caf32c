//! The outcomes of calls, and the errors that callers get.

use std::{error::Error, fmt, time::Duration};

use backends::{HandlerError, RetryClass};

use crate::State;

/// How the result of a call counts toward opening or closing the circuit.
///
/// ```
/// use circuit_breaker::{CircuitBreaker, Outcome, State};
/// use std::time::Duration;
///
/// let breaker = CircuitBreaker::new(1, Duration::from_secs(30));
/// let classify = |result: &Result<(), u16>| match result {
///     Err(404) => Outcome::Ignored,
///     other => Outcome::of(other),
/// };
/// assert!(breaker.call_with(classify, || Err(404)).is_err());
/// assert_eq!(breaker.state(), State::Closed);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The call shows that the service is healthy.
    Success,
    /// The call shows that the service is failing.
    Failure,
    /// The call says nothing about the service, for example because the request was invalid or was cancelled.
    Ignored,
}

impl Outcome {
    /// Returns `Success` for `Ok`, and `Failure` for `Err`.
    #[inline]
    #[must_use]
    pub const fn of<T, E>(result: &Result<T, E>) -> Self {
        if result.is_ok() {
            Self::Success
        } else {
            Self::Failure
        }
    }
}

/// How to count a call that is dropped before it completes.
///
/// This happens when a timeout around the call fires, a client disconnects, or a concurrent call wins a race. By
/// default, the circuit tells these apart: see [`Builder::on_drop`](crate::Builder::on_drop).
///
/// ```
/// use circuit_breaker::{CircuitBreaker, Dropped};
///
/// let breaker = CircuitBreaker::builder().on_drop(Dropped::Ignored).build()?;
/// drop(breaker.try_acquire()?);
/// assert_eq!(breaker.stats().ignored, 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Dropped {
    /// Count the dropped call as a failure, however soon it was dropped.
    Failure,
    /// Count the dropped call as neither a success nor a failure.
    Ignored,
}

/// The error returned when the circuit rejects a call. It tells you when to retry.
///
/// Its [source](Error::source) is a [`RetryClass`] that holds the retry delay. If your handler in a stream
/// consumer, a saga or a CQRS reactor returns this error, the handler is retried after that delay, without
/// using up an attempt. If a saga gives up on the step, it compensates it, because the step may have sent other
/// requests. See [`HandlerError::not_sent`] for a step that has not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rejection {
    /// The state of the circuit when it rejected the call. A half-open circuit rejects calls if the maximum
    /// number of trial calls (probes) is already running. A closed circuit rejects some calls while it
    /// [restores traffic gradually](crate::Builder::ramp_up).
    pub state: State,
    /// How long to wait before you retry. If the circuit is half-open or [ramping up](crate::Builder::ramp_up),
    /// a retry may get through sooner. A circuit that was forced open has no known closing time, so it reports
    /// its usual [open interval](crate::Builder::open_for).
    pub retry_after: Duration,
    /// Has a copy of `retry_after`, because a source is borrowed from its error.
    class: RetryClass,
}

impl Rejection {
    pub(crate) const fn new(state: State, retry_after: Duration) -> Self {
        Self {
            state,
            retry_after,
            // The circuit knows only about this request. The handler may have sent others before it.
            class: RetryClass::NotSent {
                delay: retry_after,
                after_effect: true,
            },
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            state, retry_after, ..
        } = self;
        write!(f, "the circuit is {state}; retry after {retry_after:?}")
    }
}

impl Error for Rejection {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.class)
    }
}

/// The error from a call through a circuit breaker: either the circuit rejected the call, or the call itself
/// failed.
///
/// ```
/// use circuit_breaker::{CallError, CircuitBreaker};
/// use std::time::Duration;
///
/// let breaker = CircuitBreaker::new(1, Duration::from_secs(30));
/// let fetch = || Err::<u32, _>("timed out");
/// assert_eq!(breaker.call(fetch), Err(CallError::Failed("timed out")));
///
/// // That failure opened the circuit, so `fetch` does not run again.
/// assert!(matches!(breaker.call(fetch), Err(CallError::Open(_))));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallError<E> {
    /// The circuit rejected the call without running it. This is the place to use a fallback.
    Open(Rejection),
    /// The call was made and returned this error.
    Failed(E),
}

impl<E> CallError<E> {
    /// Returns the call's own error, or `None` if the call was rejected.
    pub fn into_inner(self) -> Option<E> {
        match self {
            Self::Open(_) => None,
            Self::Failed(error) => Some(error),
        }
    }

    /// Returns the rejection, or `None` if the call ran and failed.
    pub const fn rejection(&self) -> Option<Rejection> {
        match self {
            Self::Open(rejection) => Some(*rejection),
            Self::Failed(_) => None,
        }
    }
}

impl<E: Into<HandlerError>> CallError<E> {
    /// Converts the error for the handler of a stream consumer, a saga or a reactor, and keeps its [`RetryClass`].
    ///
    /// `?` does that by itself if `E` implements [`Error`]. Use this method for an `anyhow::Error`, a box or a
    /// [`HandlerError`].
    ///
    /// ```
    /// use backends::{HandlerError, HandlerResult};
    /// use circuit_breaker::{CallError, CircuitBreaker};
    ///
    /// fn charge(bank: &CircuitBreaker) -> HandlerResult {
    ///     bank.call(|| Err(HandlerError::permanent("the card was declined")))
    ///         .map_err(CallError::into_handler_error)
    /// }
    /// # let bank = CircuitBreaker::new(1, std::time::Duration::from_secs(30));
    /// assert!(charge(&bank).is_err_and(|error| error.is_permanent()));
    /// ```
    pub fn into_handler_error(self) -> HandlerError {
        match self {
            Self::Open(rejection) => rejection.into(),
            Self::Failed(error) => error.into(),
        }
    }
}

impl<E> From<Rejection> for CallError<E> {
    fn from(rejection: Rejection) -> Self {
        Self::Open(rejection)
    }
}

impl<E: fmt::Display> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open(rejection) => rejection.fmt(f),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

impl<E: Error + 'static> Error for CallError<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Open(rejection) => rejection.source(),
            // `Display` already shows the message of `error`, so returning it here would print it twice in an error
            // chain.
            Self::Failed(error) => error.source(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_finds_the_delay_of_a_rejection_and_of_a_failed_call() {
        let delay = Duration::from_secs(30);
        let rejection = Rejection::new(State::Open, delay);
        let errors = [
            HandlerError::from(rejection),
            CallError::<fmt::Error>::Open(rejection).into(),
            CallError::Failed(backends::Error::transient("429").with_retry_after(delay)).into(),
        ];

        for error in &errors {
            assert_eq!(error.retry_after(), Some(delay), "{error}");
        }
        assert_eq!(errors[1].to_string(), rejection.to_string());
        assert_eq!(
            HandlerError::from(CallError::Failed(fmt::Error)).retry_after(),
            None
        );
    }

    #[test]
    fn a_handler_learns_that_a_rejected_call_was_not_sent() {
        let delay = Duration::from_secs(30);
        let rejection = Rejection::new(State::Open, delay);
        let open = CallError::<fmt::Error>::Open(rejection);
        let not_sent = RetryClass::NotSent {
            delay,
            after_effect: true,
        };

        for error in [
            HandlerError::from(rejection),
            open.into(),
            Box::new(open).into(),
            Box::<dyn Error + Send + Sync>::from(open).into(),
            std::io::Error::other(open).into(),
            HandlerError::from_box(open.into()),
            CallError::<HandlerError>::Open(rejection).into_handler_error(),
        ] {
            assert_eq!(error.class(), not_sent, "{error:?}");
        }

        let busy = backends::Error::transient("429").with_retry_after(delay);
        for error in [
            HandlerError::from(CallError::Failed(busy)),
            backends::Error::transient("no receipt").with_source(open).into(),
        ] {
            assert!(!matches!(error.class(), RetryClass::NotSent { .. }), "{error:?}");
        }
    }
}
