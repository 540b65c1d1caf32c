//! [`CircuitBreaker`], the handle that users call. The state machine behind it is in `atomic_circuit.rs`.
//!
//! A *closed* circuit lets calls through, and an *open* one rejects them. After its open interval, it lets
//! *probes* through: trial calls whose outcomes decide whether it closes again.

use std::{sync::Arc, time::Duration};

use clock::{Clock, PreciseClock};

use crate::{
    Builder, CallError, Counts, Event, Mode, Outcome, OwnedPermit, Permit, Rejection, State, Stats,
    atomic_circuit::AtomicCircuit, settings::Settings,
};

/// Stops calls to a service that fails, and detects when it has recovered.
///
/// Clones share one circuit: give one to each user of an endpoint.
///
/// ```
/// use circuit_breaker::{CallError, CircuitBreaker};
/// use std::time::Duration;
///
/// // Opens after 5 failures in a row, for 30 seconds; then one call goes through as a probe.
/// let breaker = CircuitBreaker::new(5, Duration::from_secs(30));
/// let quote = || Err::<u32, _>("connection refused");
/// for _ in 0..5 {
///     assert_eq!(breaker.call(quote), Err(CallError::Failed("connection refused")));
/// }
/// let price = match breaker.call(quote) {
///     Ok(price) => price,
///     // Not called: fall back at once.
///     Err(CallError::Open(rejection)) => {
///         assert!(rejection.retry_after <= Duration::from_secs(30));
///         42
///     }
///     Err(CallError::Failed(error)) => panic!("{error}"),
/// };
/// assert_eq!(price, 42);
/// ```
pub struct CircuitBreaker<C = PreciseClock> {
    pub(crate) circuit: Arc<AtomicCircuit<C>>,
}

impl CircuitBreaker {
    /// Opens after this many `failures` in a row, and lets a probe through after `open_for`. 0 failures are
    /// treated as 1.
    #[must_use]
    pub fn new(failures: u32, open_for: Duration) -> Self {
        let builder = Builder::default()
            .consecutive_failures(failures.max(1))
            .open_for(open_for);
        Self::with_settings(builder.settings(), PreciseClock::new())
    }

    /// A builder for all settings.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl<C: Clock> CircuitBreaker<C> {
    pub(crate) fn with_settings(settings: Settings, clock: C) -> Self {
        Self {
            circuit: Arc::new(AtomicCircuit::new(settings, clock)),
        }
    }

    /// Makes a call, unless the circuit is open. An `Err` counts as a failure.
    ///
    /// # Errors
    ///
    /// [`CallError::Open`] if the call was not made, otherwise [`CallError::Failed`] with its own error.
    ///
    /// # Panics
    ///
    /// If `call` panics. [`on_panic`](Builder::on_panic) determines how that is counted.
    #[inline]
    pub fn call<T, E>(&self, call: impl FnOnce() -> Result<T, E>) -> Result<T, CallError<E>> {
        self.call_with(Outcome::of, call)
    }

    /// Makes a call, unless the circuit is open. `classify` determines how its result counts.
    ///
    /// # Errors
    ///
    /// [`CallError::Open`] if the call was not made, otherwise [`CallError::Failed`] with its own error.
    ///
    /// # Panics
    ///
    /// If `call` or `classify` panics.
    #[inline]
    pub fn call_with<T, E>(
        &self,
        classify: impl FnOnce(&Result<T, E>) -> Outcome,
        call: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, CallError<E>> {
        let permit = self.try_acquire()?;
        let result = call();
        permit.record(classify(&result));
        result.map_err(CallError::Failed)
    }

    /// Makes an asynchronous call, unless the circuit is open. In that case `call` is not invoked.
    ///
    /// # Errors
    ///
    /// [`CallError::Open`] if the call was not made, otherwise [`CallError::Failed`] with its own error.
    ///
    /// # Cancel safety
    ///
    /// That of the call. [`on_drop`](Builder::on_drop) determines how a dropped call is counted; by default,
    /// a timeout around this call is a failure.
    ///
    /// ```
    /// # use circuit_breaker::{CallError, CircuitBreaker};
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() {
    /// let breaker = CircuitBreaker::new(5, Duration::from_secs(30));
    /// let greeting = breaker.call_async(async || Ok::<_, std::io::Error>("hello")).await;
    /// assert_eq!(greeting.unwrap(), "hello");
    /// # }
    /// ```
    pub async fn call_async<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        call: impl FnOnce() -> F,
    ) -> Result<T, CallError<E>> {
        self.call_async_with(Outcome::of, call).await
    }

    /// Makes an asynchronous call, unless the circuit is open. `classify` determines how its result counts.
    ///
    /// # Errors
    ///
    /// [`CallError::Open`] if the call was not made, otherwise [`CallError::Failed`] with its own error.
    ///
    /// # Cancel safety
    ///
    /// That of [`call_async`](CircuitBreaker::call_async).
    pub async fn call_async_with<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        classify: impl FnOnce(&Result<T, E>) -> Outcome,
        call: impl FnOnce() -> F,
    ) -> Result<T, CallError<E>> {
        let permit = self.try_acquire()?;
        let result = call().await;
        permit.record(classify(&result));
        result.map_err(CallError::Failed)
    }

    /// Requests permission for one call, whose outcome you report yourself.
    ///
    /// # Errors
    ///
    /// If the circuit lets no call through now.
    #[inline]
    pub fn try_acquire(&self) -> Result<Permit<'_, C>, Rejection> {
        Ok(Permit::new(&self.circuit, self.circuit.admit()?))
    }

    /// Requests permission for a call that continues elsewhere, for example in another task.
    ///
    /// # Errors
    ///
    /// If the circuit lets no call through now.
    #[inline]
    pub fn try_acquire_owned(&self) -> Result<OwnedPermit<C>, Rejection> {
        Ok(OwnedPermit::new(self.clone(), self.circuit.admit()?))
    }

    /// The current state. An open circuit stays open until the first call after its interval.
    #[must_use]
    pub fn state(&self) -> State {
        self.circuit.state()
    }

    /// The number of the current epoch, which grows with each change of the circuit. If two calls return the
    /// same number, nothing changed in between.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.circuit.epoch()
    }

    /// The mode that was set manually.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.circuit.mode()
    }

    /// Forces the circuit open, disables it, or returns it to automatic operation. A change of the mode also
    /// resets the circuit: automatic operation starts closed and without recorded calls.
    pub fn set_mode(&self, mode: Mode) {
        self.circuit.set_mode(mode);
    }

    /// Closes the circuit and clears the recorded calls. The mode is kept.
    pub fn reset(&self) {
        self.circuit.reset();
    }

    /// The calls in the current window, from which rates are computed.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.circuit.counts()
    }

    /// Counters since the circuit was built.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.circuit.stats()
    }

    /// The changes after the event with this number, oldest first; 0 returns all. The last 64 are stored: a
    /// gap in the numbers shows how many were missed.
    #[must_use]
    pub fn events(&self, after: u64) -> Vec<Event> {
        self.circuit.events(after)
    }
}

impl<C> Clone for CircuitBreaker<C> {
    fn clone(&self) -> Self {
        Self {
            circuit: Arc::clone(&self.circuit),
        }
    }
}

backends::impl_debug!(<C: Clock> CircuitBreaker { state: state(), mode: mode(), stats: stats() });
