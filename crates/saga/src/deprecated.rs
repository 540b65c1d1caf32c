//! The names of release 0.1.0, which keep working. Each forwards to its replacement.

use std::time::Duration;

use crate::{Backoff, Barrier, EngineBuilder, Memory, SagaLog, Value};
#[doc(hidden)]
pub use crate::{EntryKind as What, ListFilter as Which, SagaOutcome as Ended, StepError as Fail};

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
