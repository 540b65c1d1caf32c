//! How a saga finished ([`SagaOutcome`]), and why it was undone ([`Cause`]).

use std::fmt;

use crate::{plan::Plan, record::Event};

/// The outcome of a saga, with the final value.
///
/// ```
/// use saga::SagaOutcome;
///
/// fn reply(outcome: &SagaOutcome<u32>) -> String {
///     match outcome {
///         SagaOutcome::Completed(seat) => format!("you have seat {seat}"),
///         SagaOutcome::Undone { cause, .. } => format!("not booked: {}", cause.reason()),
///         SagaOutcome::Parked { .. } => "we are looking into your order".to_owned(),
///     }
/// }
/// assert_eq!(reply(&SagaOutcome::Completed(17)), "you have seat 17");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "it may have been undone"]
pub enum SagaOutcome<T> {
    /// All steps succeeded. Holds the saga's final value.
    Completed(T),
    /// The steps that had an effect were compensated, in reverse order.
    Undone {
        /// The value after the compensations.
        value: T,
        /// Why the saga was undone.
        cause: Cause,
    },
    /// The saga is stuck, because a step or compensation ran out of attempts or cannot be called, for example
    /// because its code is missing. The saga is neither completed nor undone. It continues once you resolve the
    /// problem with an [`Operator`](crate::Operator).
    Parked {
        /// The saga's value at the time it was parked.
        value: T,
        /// The name of the step at which the saga is parked.
        step: String,
        /// The last error from the step or compensation at which the saga is parked.
        why: String,
    },
}

/// Why a saga was undone.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// A step failed without having an effect: its request was [refused](crate::RetryClass::Refused), or it
    /// returned [`HandlerError::not_sent`](crate::HandlerError::not_sent).
    Refused {
        /// The name of the step that failed.
        step: String,
        /// The reason that the step gave.
        why: String,
    },
    /// A step failed in a way that may have had an effect, such as a timeout, so that step was undone too.
    Unknown {
        /// The name of the step that failed.
        step: String,
        /// The last error from the step that failed.
        why: String,
    },
    /// The saga was cancelled.
    Cancelled,
    /// The saga missed its [deadline](crate::Saga::deadline).
    Overdue,
}

impl<T> SagaOutcome<T> {
    /// Returns the saga's value, whatever the outcome.
    #[must_use]
    pub fn value(&self) -> &T {
        match self {
            Self::Completed(value) | Self::Undone { value, .. } | Self::Parked { value, .. } => value,
        }
    }

    /// Returns `true` if all steps succeeded.
    #[must_use]
    pub const fn is_completed(&self) -> bool {
        matches!(self, Self::Completed(_))
    }

    pub(crate) fn without_value(self) -> SagaOutcome<()> {
        match self {
            Self::Completed(_) => SagaOutcome::Completed(()),
            Self::Undone { cause, .. } => SagaOutcome::Undone { value: (), cause },
            Self::Parked { step, why, .. } => SagaOutcome::Parked { value: (), step, why },
        }
    }
}

impl Cause {
    /// Returns a reason that you can show to end users.
    ///
    /// For a refusal, this is the step's own message, such as `sold out`. For other causes it is a generic
    /// sentence, because their errors are meant for operators.
    #[must_use]
    pub fn reason(&self) -> &str {
        match self {
            Self::Refused { why, .. } => why,
            Self::Unknown { .. } => "something failed, and everything was undone",
            Self::Cancelled => "it was cancelled",
            Self::Overdue => "it took too long, and everything was undone",
        }
    }

    /// The cause that an event names, if it turns the saga back.
    pub(crate) fn of(event: &Event<'_>, plan: &Plan) -> Option<Self> {
        let name = |step| plan.name(step).to_owned();
        match *event {
            Event::Refused { step, why } => Some(Self::Refused {
                step: name(step),
                why: why.to_owned(),
            }),
            Event::Unknown { step, why } => Some(Self::Unknown {
                step: name(step),
                why: why.to_owned(),
            }),
            Event::Turned {
                is_overdue: false, ..
            } => Some(Self::Cancelled),
            Event::Turned { is_overdue: true, .. } => Some(Self::Overdue),
            _ => None,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { step, why } => write!(f, "{step} refused: {why}"),
            Self::Unknown { step, why } => write!(f, "{step} may have failed: {why}"),
            Self::Cancelled => f.write_str("cancelled"),
            Self::Overdue => f.write_str("its deadline passed"),
        }
    }
}
