//! A call that a layer has admitted, until its future has completed or is dropped.

use clock::{Clock, Time};

use crate::{CircuitBreaker, Dropped, Outcome, OwnedPermit, Rejection, atomic_circuit::Ticket};

/// The end of a connection at which a layer sits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// A call may be dropped by a timeout, so its age decides how it counts.
    Client,
    /// A call is dropped because its client has left.
    Server,
}

pub(super) struct Call<C: Clock> {
    /// `None` once the future has completed.
    admitted: Option<(CircuitBreaker<C>, Ticket)>,
    side: Side,
    /// When the future of a client first returned `Pending`.
    pending_since: Option<Time>,
}

impl<C: Clock> Call<C> {
    pub(super) fn admit(breaker: &CircuitBreaker<C>, side: Side) -> Result<Self, Rejection> {
        let ticket = breaker.circuit.admit()?;
        Ok(Self {
            admitted: Some((breaker.clone(), ticket)),
            side,
            pending_since: None,
        })
    }

    pub(super) fn note_pending(&mut self) {
        if let (Side::Client, Some((breaker, _))) = (self.side, &self.admitted) {
            self.pending_since.get_or_insert_with(|| breaker.circuit.now());
        }
    }

    /// Ends the call. A success is not recorded, but returned as a permit, because a body may still break off.
    pub(super) fn complete(mut self, outcome: Outcome) -> Option<OwnedPermit<C>> {
        let (breaker, ticket) = self.admitted.take()?;
        breaker.circuit.note_completed(self.pending_since, outcome);

        if outcome == Outcome::Success {
            return Some(OwnedPermit::new(breaker, ticket));
        }
        breaker.circuit.finish(ticket, outcome);
        None
    }
}

impl<C: Clock> Drop for Call<C> {
    fn drop(&mut self) {
        if let Some((breaker, ticket)) = self.admitted.take() {
            match self.side {
                Side::Client => breaker.circuit.abandon_future(ticket, self.pending_since),
                Side::Server => breaker.circuit.abandon(ticket, Dropped::Ignored),
            }
        }
    }
}
