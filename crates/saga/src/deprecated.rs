//! The names and signatures of earlier releases, which keep working.
//!
//! Steps that return a [`StepError`] take errors that borrow, and those cannot be downcast. So their conversion
//! goes by the names of types, and by the side channels of `Display`.

#![expect(deprecated, reason = "the old signatures are built on each other")]

use std::{
    any::{TypeId, type_name},
    error::Error,
    future::{Ready, ready},
    iter,
    sync::Arc,
    time::Duration,
};

use crate::{
    Backoff, Barrier, BoxFuture, Call, EngineBuilder, Forward, Memory, SagaLog, Step, StepError, StepResult,
    Value,
    action::{DynAction, Failure},
    step::{StepDefinition, Steps},
    step_error::message_with_causes,
};
#[doc(hidden)]
pub use crate::{EntryKind as What, ListFilter as Which, SagaOutcome as Ended, StepError as Fail};

/// Creates a step with a compensation. Neither is ever postponed. Use [`Step::new`] instead.
#[doc(hidden)]
#[deprecated(
    since = "0.1.3",
    note = "use `Step::new(name, action).undo(undo)`. There, an error with a delay postpones the step, \
            and an error with a permanent source is a refusal unless you mark it with `after_effect`"
)]
pub fn step<T, S, A, U>(name: &str, action: A, undo: U) -> Step<T, S>
where
    T: 'static,
    S: 'static,
    A: for<'a> Action<'a, T, S>,
    U: for<'a> Action<'a, T, S>,
{
    // Each function has a type of its own, by which `no_undo` is recognised.
    let has_undo = type_of(&undo) != type_of(&no_undo::<T, S>);

    let mut definition = StepDefinition::new(name, Arc::new(OldFunction(action)));
    if has_undo {
        definition.undo = Some(Arc::new(OldFunction(undo)));
    }
    Step(Steps::single(definition))
}

/// A compensation that does nothing, for a step that has no effect to undo.
#[doc(hidden)]
#[deprecated(since = "0.1.3", note = "use `Step::new` without `undo`")]
pub fn no_undo<T, S>(_: &mut T, _: &Call<S>) -> Ready<StepResult> {
    ready(Ok(()))
}

/// Creates a step that cannot be undone: the pivot, or a step after it. Use [`Forward::new`] instead.
#[doc(hidden)]
#[deprecated(
    since = "0.1.3",
    note = "use `Forward::new`. There, an error with a delay postpones the step, and an error with a \
            permanent source is a refusal unless you mark it with `after_effect`"
)]
pub fn forward<T, S, A>(name: &str, action: A) -> Forward<T, S>
where
    T: 'static,
    S: 'static,
    A: for<'a> Action<'a, T, S>,
{
    Forward(StepDefinition::forward(name, Arc::new(OldFunction(action))))
}

fn type_of<F: 'static>(_: &F) -> TypeId {
    TypeId::of::<F>()
}

/// Any `async fn(&mut T, &Call<S>) -> StepResult`. Use [`Handler`](crate::Handler) instead.
#[doc(hidden)]
#[deprecated(
    since = "0.1.3",
    note = "use `Handler`, whose functions return a `HandlerResult`"
)]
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

/// Adapts an [`Action`] to [`DynAction`].
struct OldFunction<A>(A);

impl<T: 'static, S: 'static, A: for<'a> Action<'a, T, S>> DynAction<T, S> for OldFunction<A> {
    fn run<'a>(&self, value: &'a mut T, call: &'a Call<S>) -> BoxFuture<'a, Result<(), Failure>> {
        let future = self.0.call(value, call);
        Box::pin(async move { future.await.map_err(Failure::from) })
    }
}

impl StepError {
    /// Converts this kind of box as `?` converts a `Box<dyn Error>`. Rust allows no type to convert from both
    /// it and every error.
    #[doc(hidden)]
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
        } else if let Some(delay) = find_delay(&*error) {
            Self::postponed(&why, delay)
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

/// The delay of the outermost error of this workspace among `error` and its sources.
fn find_delay(error: &dyn Error) -> Option<Duration> {
    let sources = iter::successors(error.source(), |&source| source.source());
    let (_, delay) = iter::once(backends::Error::describe(&error))
        .chain(sources.map(|source| backends::Error::describe(&source)))
        .find_map(|(_, found)| found)?;
    delay
}

impl Backoff {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `STANDARD`")]
    pub const PATIENT: Self = Self::STANDARD;

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_delay`")]
    #[must_use]
    pub const fn at_most(self, max_delay: Duration) -> Self {
        self.max_delay(max_delay)
    }
}

impl<R: Clone> Barrier<R> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `with_capacity`")]
    #[must_use]
    pub fn remembering(capacity: usize) -> Self {
        Self::with_capacity(capacity)
    }
}

impl Memory {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `with_capacity`")]
    #[must_use]
    pub fn keeping(capacity: usize) -> Self {
        Self::with_capacity(capacity)
    }
}

impl<T: Value, S: Send + Sync + 'static, L: SagaLog> EngineBuilder<T, S, L> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `recovery_concurrency`")]
    #[must_use]
    pub fn recovering(self, recovery_concurrency: usize) -> Self {
        self.recovery_concurrency(recovery_concurrency)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_running`")]
    #[must_use]
    pub fn most(self, max_running: u64) -> Self {
        self.max_running(max_running)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `retention`")]
    #[must_use]
    pub fn keep(self, retention: Duration) -> Self {
        self.retention(retention)
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "the test is about the old names")]
mod tests {
    use std::time::Duration;

    use crate::{
        Backoff, Barrier, Call, Ended, Engine, ErrorKind, Fail, Memory, Saga, What, Which, no_undo, step,
    };

    #[tokio::test]
    async fn the_old_names_work() {
        assert_eq!(
            Backoff::PATIENT.at_most(Duration::ZERO),
            Backoff::STANDARD.max_delay(Duration::ZERO)
        );
        assert_eq!(What::Begun, crate::EntryKind::Begun);
        assert_eq!(Which::All, crate::ListFilter::All);
        assert_eq!(Fail::refused("no"), crate::StepError::refused("no"));
        assert!(Ended::Completed(()).is_completed());

        let saga = Saga::new([step(
            "only",
            |value: &mut u32, call: &Call<Barrier>| no_undo(value, call),
            no_undo,
        )]);
        let builder = Engine::builder(saga, Barrier::remembering(1), Memory::keeping(1));
        let engine = builder
            .recovering(1)
            .keep(Duration::ZERO)
            .most(0)
            .build()
            .unwrap();
        assert_eq!(
            engine.execute("a", 1).await.unwrap_err().kind(),
            ErrorKind::Overloaded
        );
    }
}
