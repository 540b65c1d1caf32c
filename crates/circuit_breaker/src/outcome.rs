//! How calls end: their outcomes, and the errors that callers get.

use std::{error::Error, fmt, time::Duration};

use backends::RetryAfter;

use crate::State;

/// What the result of a call shows about the called service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The service works.
    Success,
    /// The service fails.
    Failure,
    /// Nothing: the caller made a mistake, or no longer wanted the result.
    Ignored,
}

impl Outcome {
    /// `Ok` is a success, `Err` a failure.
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

/// How a call that was dropped before its end is counted. Calls are dropped by a timeout around them, a
/// client that disconnects, or a faster concurrent call. See [`Builder::on_drop`](crate::Builder::on_drop)
/// for how to choose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Dropped {
    /// It counts as a failure. If callers give up by a timeout, this is the only sign of an outage.
    #[default]
    Failure,
    /// It counts as a failure if it took longer than [`Builder::slow_calls`](crate::Builder::slow_calls)
    /// allows; otherwise it is ignored.
    FailureIfSlow,
    /// It is ignored.
    Ignored,
}

/// The rejection of a call. Its [source](Error::source) is a [`RetryAfter`], so a handler that returns it waits
/// for the circuit without using an attempt. A saga also learns that the call was
/// [not sent](backends::HandlerError::not_sent), and so needs no compensation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rejection {
    /// The state of the circuit: open; half-open, with the maximum number of probes in progress; or closed,
    /// but still ramping up.
    pub state: State,
    /// The time after which calls are no longer rejected for this reason. Unless the circuit is open, an
    /// earlier call may go through as well. For a circuit that is forced open, the end is unknown, and this
    /// is its usual open interval.
    pub retry_after: Duration,
    /// A copy of `retry_after`, because a source is borrowed from its error.
    delay: RetryAfter,
    /// Whether the rejected call was a retry, so that an earlier attempt may have had an effect.
    pub(crate) is_retry: bool,
}

impl Rejection {
    pub(crate) const fn new(state: State, retry_after: Duration) -> Self {
        Self {
            state,
            retry_after,
            delay: RetryAfter(retry_after),
            is_retry: false,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            state, retry_after, ..
        } = self;
        // Pass the delay to a caller of `Error::describe`, which finds it even if this error is wrapped in
        // another. A consumer of a stream then waits for the circuit, without using an attempt.
        backends::Error::note_displayed(backends::ErrorKind::Unavailable, Some(*retry_after));

        write!(f, "the circuit is {state}; retry after {retry_after:?}")
    }
}

impl Error for Rejection {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.delay)
    }

    fn description(&self) -> &str {
        if self.is_retry {
            "open"
        } else {
            backends::Error::NOT_SENT
        }
    }
}

/// Why a call returned no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallError<E> {
    /// The call was not made. Use a fallback here.
    Open(Rejection),
    /// The call was made and returned this error.
    Failed(E),
}

impl<E> CallError<E> {
    /// The error of the call, if it was made.
    pub fn into_inner(self) -> Option<E> {
        match self {
            Self::Open(_) => None,
            Self::Failed(error) => Some(error),
        }
    }

    /// The rejection, if the call was not made.
    pub const fn rejection(&self) -> Option<Rejection> {
        match self {
            Self::Open(rejection) => Some(*rejection),
            Self::Failed(_) => None,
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
            // The outcome of a handler follows the kind and the delay of this error.
            Self::Failed(error) if (error as &dyn Error).is::<backends::Error>() => Some(error),
            // `Display` already shows the text of `error`. Returning `error` here would repeat it in a chain
            // of sources.
            Self::Failed(error) => error.source(),
        }
    }

    #[expect(deprecated, reason = "a saga recognises a refusal or an unsent call by it")]
    fn description(&self) -> &str {
        match self {
            Self::Open(rejection) => rejection.description(),
            Self::Failed(error) => error.description(),
        }
    }
}

#[cfg(test)]
mod tests {
    use backends::HandlerError;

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
        assert_eq!(
            rejection.source().unwrap().downcast_ref(),
            Some(&RetryAfter(delay))
        );

        for error in [
            HandlerError::from(rejection),
            open.into(),
            Box::<dyn Error + Send + Sync>::from(open).into(),
            std::io::Error::other(open).into(),
            HandlerError::from_ref(&open),
        ] {
            assert_eq!(
                (error.is_not_sent(), error.retry_after()),
                (true, Some(delay)),
                "{error:?}"
            );
        }

        let busy = backends::Error::transient("429").with_retry_after(delay);
        for error in [
            HandlerError::from(CallError::Failed(busy)),
            backends::Error::transient("no receipt").with_source(open).into(),
        ] {
            assert!(!error.is_not_sent(), "{error:?}");
        }
    }

    #[test]
    fn a_rejection_tells_a_consumer_when_to_try_again() {
        let retry_after = Duration::from_secs(30);
        let delay_of = |error: CallError<fmt::Error>| {
            let boxed: Box<dyn Error> = error.into();
            backends::Error::describe(&boxed).1.and_then(|(_, delay)| delay)
        };

        assert_eq!(
            delay_of(Rejection::new(State::Open, retry_after).into()),
            Some(retry_after)
        );

        assert_eq!(delay_of(CallError::Failed(fmt::Error)), None);
    }
}
