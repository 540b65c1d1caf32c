//! What a failure means to the consumer, saga or reactor that has called a handler, and how an error states that.
//!
//! An error states its class in its chain of sources, because `source` is the only typed value that every wrapper
//! passes on. `#[error(transparent)]`, a box and `io::Error` all skip the error that they wrap, and return its source.

use std::{error, fmt, iter, sync::Arc, time::Duration};

/// The maximum number of sources to follow, in case a chain contains a cycle.
const MAX_CHAIN: usize = 64;

/// How long a [`Limited`](RetryClass::Limited) call waits at most: the first time, and ever.
const FIRST_LIMITED_PAUSE: Duration = Duration::from_secs(1);
const MAX_LIMITED_PAUSE: Duration = Duration::from_mins(15);

const MAY_SUCCEED: &str = "a retry may succeed";
const HAS_TO_WAIT: &str = "a retry has to wait";
const CANNOT_SUCCEED: &str = "a retry cannot succeed";

/// Whether and when a handler that has failed is called again. [`HandlerError`](crate::HandlerError) describes what a
/// stream consumer, a saga and a reactor do for each class.
///
/// The errors of all patterns have their class in their [source chain](error::Error::source), so they keep it inside
/// your own error types, `anyhow` and boxes. To give an error of yours a class, return the class as its source:
///
/// ```
/// use std::{error::Error, fmt, time::Duration};
/// use backends::{HandlerError, RetryClass};
///
/// #[derive(Debug)]
/// struct Busy(RetryClass);
///
/// impl fmt::Display for Busy {
///     fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
///         f.write_str("the printer is busy")
///     }
/// }
///
/// impl Error for Busy {
///     fn source(&self) -> Option<&(dyn Error + 'static)> {
///         Some(&self.0)
///     }
/// }
///
/// let later = RetryClass::Postponed(Duration::from_secs(5));
/// let error = HandlerError::from(Busy(later));
/// assert_eq!(error.class(), later);
/// assert_eq!(error.to_string(), "the printer is busy");
/// ```
///
/// If you print a whole chain yourself, as `anyhow` does, the class is one more line, such as `a retry cannot succeed`.
/// The reasons of dead letters, sagas and parked events leave it out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RetryClass {
    /// Another attempt may succeed. This is the class of every error that states none.
    #[default]
    Transient,
    /// The handler is called again after this delay, without using up an attempt.
    Postponed(Duration),
    /// Like `Postponed`, but the request was held back, for example by a circuit breaker.
    NotSent {
        /// How long to wait before the handler is called again.
        delay: Duration,
        /// Whether the handler may have sent other requests before this one.
        after_effect: bool,
    },
    /// Like `NotSent` after an effect, for a denial by a rate limit that has tokens again after this delay.
    ///
    /// A refund, a reset or a larger plan can free tokens sooner, so the handler is called again after a shorter
    /// [`pause`](Self::pause) if the delay is long.
    Limited(Duration),
    /// No attempt can succeed, and this one had no effect.
    Refused,
    /// No attempt can succeed, and this one may have had an effect.
    Permanent,
}

impl RetryClass {
    /// Returns the outermost class in the source chain of `error`, or `None` if no error in it states one.
    #[must_use]
    pub fn of(error: &(dyn error::Error + 'static)) -> Option<Self> {
        chain(error).find_map(Self::of_link)
    }

    /// Returns the delay of `Postponed`, `NotSent` and `Limited`.
    #[must_use]
    pub const fn retry_after(self) -> Option<Duration> {
        match self {
            Self::Postponed(delay) | Self::NotSent { delay, .. } | Self::Limited(delay) => Some(delay),
            Self::Transient | Self::Refused | Self::Permanent => None,
        }
    }

    /// Returns how long a consumer, a saga or a reactor postpones work that it has postponed `postponements` times before.
    ///
    /// That is the whole [delay](Self::retry_after), except that a `Limited` call waits for at most a second at first. This
    /// bound doubles each time, up to 15 minutes.
    #[must_use]
    pub fn pause(self, postponements: u32) -> Option<Duration> {
        let Self::Limited(delay) = self else {
            return self.retry_after();
        };

        let bound = FIRST_LIMITED_PAUSE.saturating_mul(2_u32.saturating_pow(postponements));
        Some(delay.min(bound).min(MAX_LIMITED_PAUSE))
    }

    /// Returns `true` for `Refused` and `Permanent`.
    #[must_use]
    pub const fn is_permanent(self) -> bool {
        matches!(self, Self::Refused | Self::Permanent)
    }

    fn of_link(link: &(dyn error::Error + 'static)) -> Option<Self> {
        match link.downcast_ref::<ClassLink>() {
            Some(link) => Some(link.class),
            None => link.downcast_ref().copied(),
        }
    }
}

impl fmt::Display for RetryClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Transient => MAY_SUCCEED,
            Self::Postponed(_) | Self::NotSent { .. } | Self::Limited(_) => HAS_TO_WAIT,
            Self::Refused | Self::Permanent => CANNOT_SUCCEED,
        })
    }
}

impl error::Error for RetryClass {}

/// A class in the middle of a chain: between an [`Error`](crate::Error) and its cause.
#[derive(Clone, Debug)]
pub(crate) struct ClassLink {
    pub(crate) class: RetryClass,
    pub(crate) cause: Option<Arc<dyn error::Error + Send + Sync>>,
    /// Whether the error's message has an excerpt of the cause, which itself may quote input of any length.
    pub(crate) is_cause_quoted: bool,
}

impl fmt::Display for ClassLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.class.fmt(f)
    }
}

impl error::Error for ClassLink {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        self.cause.as_deref().map(|cause| cause as _)
    }
}

/// Returns the text of `error` and of its sources on one line, without their classes.
#[must_use]
pub fn one_line(error: &(dyn error::Error + 'static)) -> String {
    let mut text = without_classes(error.to_string());

    for source in causes(error) {
        // Many errors already include their source's message at the end of their own.
        let source = without_classes(source.to_string());
        if !text.ends_with(&source) {
            text.push_str(": ");
            text.push_str(&source);
        }
    }

    text
}

/// Iterates over the sources of `error` that are worth printing, outermost first. That leaves out the classes, and
/// causes that a message already quotes.
pub fn causes<'a>(
    error: &'a (dyn error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn error::Error + 'static)> {
    chain(error)
        .skip(1)
        .take_while(|link| {
            !link
                .downcast_ref()
                .is_some_and(|link: &ClassLink| link.is_cause_quoted)
        })
        .filter(|&link| RetryClass::of_link(link).is_none())
}

/// Removes the classes from a chain that was printed by somebody else, as `anyhow` prints it for `{:#}`.
#[must_use]
pub fn without_classes(text: String) -> String {
    [MAY_SUCCEED, HAS_TO_WAIT, CANNOT_SUCCEED]
        .iter()
        .fold(text, |text, class| text.replace(&format!(": {class}"), ""))
}

/// Iterates over `error` and its sources, outermost first.
fn chain<'a>(
    error: &'a (dyn error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn error::Error + 'static)> {
    iter::successors(Some(error), |&error| error.source()).take(MAX_CHAIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MONTH: Duration = Duration::from_hours(30 * 24);

    #[test]
    fn a_long_denial_is_tried_again_soon_and_then_less_often() {
        let pauses = [0, 1, 2, 9, 10, u32::MAX].map(|before| RetryClass::Limited(MONTH).pause(before));
        assert_eq!(
            pauses,
            [1, 2, 4, 512, 900, 900].map(|seconds| Some(Duration::from_secs(seconds)))
        );
        assert_eq!(RetryClass::Limited(MONTH).retry_after(), Some(MONTH));
    }

    #[test]
    fn a_short_denial_is_never_lengthened() {
        let delay = Duration::from_millis(20);
        for before in [0, 5, u32::MAX] {
            assert_eq!(RetryClass::Limited(delay).pause(before), Some(delay));
        }
    }

    #[test]
    fn a_delay_that_the_handler_has_chosen_stays_whole() {
        let not_sent = RetryClass::NotSent {
            delay: MONTH,
            after_effect: true,
        };
        assert_eq!(not_sent.pause(0), Some(MONTH));
        assert_eq!(RetryClass::Postponed(MONTH).pause(0), Some(MONTH));
        assert_eq!(RetryClass::Transient.pause(0), None);
    }
}
