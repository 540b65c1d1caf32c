//! Permits for calls whose outcome the caller reports.
//!
//! Each permit holds a `Ticket`, the circuit's record of how it admitted the call. The ticket goes back once:
//! by `finish` with an outcome, or by `abandon` if the permit is dropped.

use std::fmt;

use clock::{Clock, PreciseClock, Time};

#[cfg(feature = "tower")]
use crate::atomic_circuit::streaming::call::StreamingCall;
use crate::{
    CircuitBreaker, Dropped, Outcome,
    atomic_circuit::{AtomicCircuit, Ticket},
};

/// Permission to make one call. Report its outcome with [`record`](Permit::record). The outcome is ignored if the
/// circuit has changed state since you acquired the permit.
///
/// If you drop the permit without reporting an outcome, [`on_drop`](crate::Builder::on_drop) determines how the
/// call is counted. During a panic, [`on_panic`](crate::Builder::on_panic) applies instead.
///
/// ```
/// let breaker = circuit_breaker::CircuitBreaker::new(1, std::time::Duration::from_secs(30));
/// breaker.try_acquire()?.failure();
/// assert!(breaker.try_acquire().is_err());
/// # Ok::<(), circuit_breaker::Rejection>(())
/// ```
#[must_use = "a dropped permit counts as a dropped call"]
pub struct Permit<'a, C: Clock = PreciseClock> {
    circuit: &'a AtomicCircuit<C>,
    /// `None` once the outcome was reported.
    ticket: Option<Ticket>,
}

impl<'a, C: Clock> Permit<'a, C> {
    #[inline]
    pub(crate) const fn new(circuit: &'a AtomicCircuit<C>, ticket: Ticket) -> Self {
        Self {
            circuit,
            ticket: Some(ticket),
        }
    }

    /// Reports the outcome of the call.
    #[inline]
    pub fn record(mut self, outcome: Outcome) {
        if let Some(ticket) = self.ticket.take() {
            self.circuit.finish(ticket, outcome);
        }
    }

    /// Reports a success.
    #[inline]
    pub fn success(self) {
        self.record(Outcome::Success);
    }

    /// Reports a failure.
    #[inline]
    pub fn failure(self) {
        self.record(Outcome::Failure);
    }

    /// Returns whether this call is a probe: a trial call whose outcome decides whether the circuit closes.
    #[must_use]
    pub fn is_probe(&self) -> bool {
        self.ticket.is_some_and(|ticket| ticket.is_probe())
    }

    /// Returns the [`epoch`](CircuitBreaker::epoch) in which the circuit admitted this call.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.ticket.map_or(0, |ticket| ticket.epoch())
    }
}

impl<C: Clock> Drop for Permit<'_, C> {
    #[inline]
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.circuit.abandon(ticket, Dropped::Failure);
        }
    }
}

impl<C: Clock> fmt::Debug for Permit<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit")
            .field("is_probe", &self.is_probe())
            .finish_non_exhaustive()
    }
}

/// An owned version of [`Permit`], which you can move to another task.
///
/// ```
/// use circuit_breaker::{CircuitBreaker, Outcome};
/// use std::{thread, time::Duration};
///
/// let breaker = CircuitBreaker::new(5, Duration::from_secs(30));
/// let permit = breaker.try_acquire_owned()?;
/// thread::spawn(move || permit.record(Outcome::Success)).join().unwrap();
/// assert_eq!(breaker.stats().successes, 1);
/// # Ok::<(), circuit_breaker::Rejection>(())
/// ```
#[must_use = "a dropped permit counts as a dropped call"]
pub struct OwnedPermit<C: Clock = PreciseClock> {
    breaker: CircuitBreaker<C>,
    ticket: Option<Ticket>,
}

impl<C: Clock> OwnedPermit<C> {
    pub(crate) const fn new(breaker: CircuitBreaker<C>, ticket: Ticket) -> Self {
        Self {
            breaker,
            ticket: Some(ticket),
        }
    }

    /// Leaves the outcome of a good response to its body. Returns `None` if it is decided already.
    #[cfg(feature = "tower")]
    pub(crate) fn begin_streaming(mut self) -> Option<StreamingCall> {
        StreamingCall::begin(self.breaker.clone().circuit, self.ticket.take()?)
    }

    /// Reports the outcome of the call.
    pub fn record(mut self, outcome: Outcome) {
        if let Some(ticket) = self.ticket.take() {
            self.breaker.circuit.finish(ticket, outcome);
        }
    }

    /// Returns whether this call is a probe: a trial call whose outcome decides whether the circuit closes.
    #[must_use]
    pub fn is_probe(&self) -> bool {
        self.ticket.is_some_and(|ticket| ticket.is_probe())
    }

    /// Returns the [`epoch`](CircuitBreaker::epoch) in which the circuit admitted this call.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.ticket.map_or(0, |ticket| ticket.epoch())
    }
}

impl<C: Clock> Drop for OwnedPermit<C> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.breaker.circuit.abandon(ticket, Dropped::Failure);
        }
    }
}

backends::impl_debug!(<C: Clock> OwnedPermit { is_probe: is_probe() });

/// The permit of a future. Unlike a [`Permit`], it counts by its age if it is dropped.
pub(crate) struct FuturePermit<'a, C: Clock> {
    circuit: &'a AtomicCircuit<C>,
    ticket: Option<Ticket>,
    /// When the future first returned `Pending`.
    pending_since: Option<Time>,
}

impl<'a, C: Clock> FuturePermit<'a, C> {
    #[inline]
    pub(crate) const fn new(circuit: &'a AtomicCircuit<C>, ticket: Ticket) -> Self {
        Self {
            circuit,
            ticket: Some(ticket),
            pending_since: None,
        }
    }

    #[inline]
    pub(crate) fn note_pending(&mut self) {
        self.pending_since.get_or_insert_with(|| self.circuit.now());
    }

    #[inline]
    pub(crate) fn record(&mut self, outcome: Outcome) {
        if let Some(ticket) = self.ticket.take() {
            self.circuit.note_completed(self.pending_since, outcome);
            self.circuit.finish(ticket, outcome);
        }
    }
}

impl<C: Clock> Drop for FuturePermit<'_, C> {
    #[inline]
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.circuit.abandon_future(ticket, self.pending_since);
        }
    }
}
