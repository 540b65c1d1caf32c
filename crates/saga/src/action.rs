//! The functions of steps and compensations ([`Action`]), and how their errors are classified
//! ([`StepError`]).
//!
//! The class of an error decides what is undone: a *refused* call had no effect, and a call with an
//! *unknown* outcome may have had one.

use std::{any::type_name, error::Error, fmt::Write};

use crate::{BoxFuture, Call};

/// The result of a step. `Ok` means that the step is done.
pub type StepResult = Result<(), StepError>;

/// Why a step is not done.
///
/// `?` converts an error that says that a request was [refused](backends::Error::is_refusal) to `Refused`:
/// one of the kind [`Invalid`](backends::ErrorKind::Invalid), or a command that an aggregate refused. It
/// converts any other error to `Unknown`, after which the step itself is undone, too.
///
/// `?` also takes an `anyhow::Error` and a `Box<dyn Error>`. The outermost [`Error`](crate::Error) or refused
/// command in it decides, behind any context. A `Box<dyn Error + Send + Sync>` needs
/// `.map_err(StepError::from_boxed)?`.
///
/// ```
/// use anyhow::Context;
/// use saga::{Error, StepError, StepResult};
///
/// fn charge(response: saga::Result<()>) -> StepResult {
///     response.context("charging the card")?;
///     Ok(())
/// }
///
/// assert!(matches!(charge(Err(Error::permanent("declined"))), Err(StepError::Refused(_))));
/// assert!(matches!(charge(Err(Error::transient("no response"))), Err(StepError::Unknown(_))));
/// ```
///
/// If a step makes several calls, a refusal of a later one does not take back the earlier ones. Return
/// `Unknown` for it: `.map_err(StepError::unknown)?`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepError {
    /// The step refused, and promises that this call had no effect, so it needs no compensation.
    ///
    /// The promise covers this call alone. If an earlier call of the step got no response, or a crash may
    /// have interrupted one, its effect may be the reason for the refusal, and the refusal counts as
    /// `Unknown`.
    Refused(String),
    /// The step may or may not have had an effect, as after a timeout or a lost connection.
    Unknown(String),
}

impl StepError {
    /// A refusal: `return Err(StepError::refused("sold out"))`.
    #[must_use]
    pub fn refused(why: impl Into<String>) -> Self {
        Self::Refused(why.into())
    }

    /// A failure that may have had an effect, whatever the error says.
    #[must_use]
    pub fn unknown<'a>(error: impl Into<Box<dyn Error + 'a>>) -> Self {
        Self::Unknown(message_with_causes(&*error.into()))
    }

    /// Converts this kind of box as `?` converts a `Box<dyn Error>`. Rust allows no type to convert from both
    /// it and every error.
    #[must_use]
    pub fn from_boxed(error: Box<dyn Error + Send + Sync + '_>) -> Self {
        let error: Box<dyn Error + '_> = error;
        error.into()
    }
}

impl<'a, E: Into<Box<dyn Error + 'a>>> From<E> for StepError {
    fn from(error: E) -> Self {
        let error: Box<dyn Error + 'a> = error.into();
        let why = message_with_causes(&*error);

        // Only in a wrapper are the sources searched for a refusal. Any other error may report an effect,
        // even if its source is the refusal of a later request.
        let is_refusal = if is_wrapper::<E>() {
            backends::Error::wraps_refusal(&*error)
        } else {
            backends::Error::is_refusal(&*error)
        };

        if is_refusal {
            Self::Refused(why)
        } else {
            Self::Unknown(why)
        }
    }
}

/// Whether `E` only carries errors of other types. A type that borrows has no `TypeId`, so its name has to
/// tell. A wrapper that is not recognised becomes `Unknown`, which is safe.
fn is_wrapper<E>() -> bool {
    let name = type_name::<E>();
    name == "anyhow::Error" || name == type_name::<Box<dyn Error>>()
}

/// The text of an error, with those of its causes.
fn message_with_causes(error: &dyn Error) -> String {
    let mut why = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Writing to a string cannot fail.
        let _ = write!(why, ": {cause}");
        source = cause.source();
    }

    why
}

/// A step or a compensation: any `async fn(&mut T, &Call<S>) -> StepResult`.
///
/// A function may be called more than once with the same [key](Call::key). A compensation may also be called
/// if its step never ran, or is still running. A [`Barrier`](crate::Barrier) in the called service handles
/// these cases.
pub trait Action<'a, T: 'static, S: 'static>: Send + Sync + 'static {
    /// The future that the function returns.
    type Future: Future<Output = StepResult> + Send + 'a;

    /// Calls the function.
    fn call(&self, value: &'a mut T, call: &'a Call<S>) -> Self::Future;
}

impl<'a, T, S, F, R> Action<'a, T, S> for F
where
    T: 'static,
    S: 'static,
    F: Fn(&'a mut T, &'a Call<S>) -> R + Send + Sync + 'static,
    R: Future<Output = StepResult> + Send + 'a,
{
    type Future = R;

    fn call(&self, value: &'a mut T, call: &'a Call<S>) -> R {
        self(value, call)
    }
}

/// The object-safe twin of [`Action`].
pub(crate) trait DynAction<T, S>: Send + Sync {
    fn run<'a>(&self, value: &'a mut T, call: &'a Call<S>) -> BoxFuture<'a, StepResult>;
}

/// Adapts an [`Action`] to [`DynAction`].
pub(crate) struct Function<A>(pub(crate) A);

impl<T: 'static, S: 'static, A: for<'a> Action<'a, T, S>> DynAction<T, S> for Function<A> {
    fn run<'a>(&self, value: &'a mut T, call: &'a Call<S>) -> BoxFuture<'a, StepResult> {
        Box::pin(self.0.call(value, call))
    }
}
