//! The error of an effect behind a barrier ([`StepError`]).

use std::{error::Error, fmt::Write, time::Duration};

use backends::HandlerError;

use crate::action::{Class, Failure};

// The variants of `StepError` have no room for a delay, so it is the end of the reason.
const DELAY_PREFIX: &str = " [retry after ";
const DELAY_SUFFIX: &str = " ms]";

/// The result of an operation that you run through a [`Barrier`](crate::Barrier).
pub type StepResult = Result<(), StepError>;

/// The error returned by an operation that you run through a [`Barrier`](crate::Barrier). In a step, `?`
/// converts it to the equivalent [`HandlerError`].
///
/// You can also use `?` to convert other errors to a `StepError`. A [refusal](backends::Error::is_refusal)
/// becomes `Refused`, and any other error becomes `Unknown`. This conversion keeps the error's
/// [retry delay](backends::Error::with_retry_after), but loses the fact that a request was
/// [not sent](HandlerError::not_sent).
///
/// ```
/// use saga::{StepError, StepResult};
///
/// fn take_seat(free: &mut u32) -> StepResult {
///     *free = free.checked_sub(1).ok_or_else(|| StepError::refused("sold out"))?;
///     Ok(())
/// }
/// assert!(matches!(take_seat(&mut 0), Err(StepError::Refused(_))));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepError {
    /// The call was rejected and had no effect, so it needs no compensation.
    ///
    /// A refusal says nothing about earlier calls of the step. If an earlier call got no response or may have
    /// been interrupted by a crash, the engine treats the refusal as `Unknown`. The earlier call may have taken
    /// effect, and may even be the reason for the refusal.
    Refused(String),
    /// The step may or may not have had an effect, as after a timeout or a lost connection.
    Unknown(String),
}

impl StepError {
    /// Creates a refusal, for example `StepError::refused("sold out")`.
    #[must_use]
    pub fn refused(why: impl Into<String>) -> Self {
        Self::Refused(why.into())
    }

    /// Creates an [`Unknown`](Self::Unknown) error, which means that the step may have had an effect. The
    /// result is `Unknown` even if `error` is a refusal, whereas `?` would convert a refusal to `Refused`.
    #[must_use]
    pub fn unknown<'a>(error: impl Into<Box<dyn Error + 'a>>) -> Self {
        Self::Unknown(message_with_causes(&*error.into()))
    }

    /// A failure after which the step is repeated in `delay`.
    pub(crate) fn postponed(why: &str, delay: Duration) -> Self {
        let millis = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        Self::Unknown(format!("{why}{DELAY_PREFIX}{millis}{DELAY_SUFFIX}"))
    }
}

impl From<StepError> for HandlerError {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Refused(why) => Self::permanent(why),
            StepError::Unknown(why) => match split_delay(&why) {
                Some((_, delay)) => Self::from(why).with_retry_after(delay),
                None => why.into(),
            },
        }
    }
}

/// A step that returns a [`StepResult`] is never postponed, so each failure counts as an attempt.
impl From<StepError> for Failure {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Refused(why) => Self {
                class: Class::Refused,
                why,
            },
            StepError::Unknown(why) => match split_delay(&why) {
                Some((reason, _)) => Self::transient(reason.to_owned()),
                None => Self::transient(why),
            },
        }
    }
}

fn split_delay(why: &str) -> Option<(&str, Duration)> {
    let (reason, millis) = why.strip_suffix(DELAY_SUFFIX)?.rsplit_once(DELAY_PREFIX)?;
    Some((reason, Duration::from_millis(millis.parse().ok()?)))
}

/// The text of an error, with those of its causes.
pub(crate) fn message_with_causes(error: &dyn Error) -> String {
    let mut why = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Writing to a string cannot fail.
        let _ = write!(why, ": {cause}");
        source = cause.source();
    }

    why
}
