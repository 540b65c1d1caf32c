//! The shared circuits of a fleet, in the memory of one process.
//!
//! A *fleet* is the group of breakers that share a circuit. A circuit is stored only while it differs from a
//! new one: it is deleted once it is *idle*, that is, closed for long enough and without valid votes for
//! opening.

use std::{collections::HashMap, fmt, sync::Arc};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, PreciseClock};

use crate::{
    FleetRules,
    backend::{Capability, SharedState, Store, SyncRequest},
    fleet::FleetCircuit,
    sync::Mutex,
};

/// An in-memory store of shared circuits, for breakers within one process. Clones share the same circuits.
///
/// It stores only circuits with recent failures, and is the reference implementation for all other backends.
///
/// ```
/// use circuit_breaker::{FleetRules, Memory, State, backend::SyncRequest};
/// use std::time::Duration;
///
/// let rules = FleetRules::new(1, Duration::from_secs(30));
/// let shared = Memory::new().sync_now("payments", &rules, 7, SyncRequest::Open { epoch: 0 })?;
/// assert_eq!(shared.state, State::Open);
/// # Ok::<(), circuit_breaker::Error>(())
/// ```
pub struct Memory<C = PreciseClock> {
    shared: Arc<Inner<C>>,
}

struct Inner<C> {
    /// `None` once the store is closed.
    circuits: Mutex<Option<Circuits>>,
    clock: C,
}

#[derive(Default)]
struct Circuits {
    /// Each circuit has the rules of its latest request.
    by_name: HashMap<Box<str>, (FleetCircuit, FleetRules)>,
    /// When idle circuits were last deleted, in microseconds.
    swept_at: u64,
}

/// Maximum number of stored circuits.
const MAX_CIRCUITS: usize = 100_000;
/// A sweep visits every circuit, so it runs at most once in this many microseconds.
const SWEEP_INTERVAL: u64 = 1_000_000;

impl Memory {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::with_clock(PreciseClock::new())
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

impl<C: Clock> Memory<C> {
    /// Creates an empty store that uses `clock`.
    pub fn with_clock(clock: C) -> Self {
        Self {
            shared: Arc::new(Inner {
                circuits: Mutex::new(Some(Circuits::default())),
                clock,
            }),
        }
    }

    /// Applies a request to a shared circuit, and returns its state. This is the synchronous version of
    /// [`Store::sync`].
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Store::sync`].
    pub fn sync_now(
        &self,
        circuit: &str,
        rules: &FleetRules,
        process: u64,
        request: SyncRequest,
    ) -> Result<SharedState> {
        let mut circuits = self.shared.circuits.lock();
        let Some(Circuits { by_name, swept_at }) = &mut *circuits else {
            return Err(closed_error("ask"));
        };

        let now = self.shared.clock.now().as_micros();
        if let Some((stored, stored_rules)) = by_name.get_mut(circuit) {
            *stored_rules = *rules;
            let response = stored.apply(now, rules, process, request);
            if stored.is_idle(now, rules) {
                by_name.remove(circuit);
            }
            return Ok(response);
        }

        // The request is applied to a new circuit, which is stored only if the request has left a
        // trace in it.
        let mut new_circuit = FleetCircuit::default();
        let response = new_circuit.apply(now, rules, process, request);
        if new_circuit.is_idle(now, rules) {
            return Ok(response);
        }

        // A circuit that nobody asks for again becomes idle without a request.
        if now.abs_diff(*swept_at) >= SWEEP_INTERVAL {
            by_name.retain(|_, (stored, rules)| !stored.is_idle(now, rules));
            *swept_at = now;
        }

        if by_name.len() >= MAX_CIRCUITS {
            let text = "the store is full: too many circuits have recent failures";
            return Err(Error::new(ErrorKind::Overloaded, "memory", "ask", text));
        }
        by_name.insert(circuit.into(), (new_circuit, *rules));
        Ok(response)
    }

    fn check_not_closed(&self, op: &'static str) -> Result<()> {
        if self.shared.circuits.lock().is_some() {
            Ok(())
        } else {
            Err(closed_error(op))
        }
    }
}

fn closed_error(op: &'static str) -> Error {
    Error::new(ErrorKind::Closed, "memory", op, "the store was closed")
}

impl<C: Clock> Store for Memory<C> {
    fn capability(&self) -> Capability {
        Capability::new("memory")
    }

    async fn sync(
        &self,
        circuit: &str,
        rules: &FleetRules,
        process: u64,
        request: SyncRequest,
    ) -> Result<SharedState> {
        self.sync_now(circuit, rules, process, request)
    }

    async fn health(&self) -> Result<()> {
        self.check_not_closed("health")
    }

    async fn close(&self) -> Result<()> {
        *self.shared.circuits.lock() = None;
        Ok(())
    }
}

impl<C> Clone for Memory<C> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<C> fmt::Debug for Memory<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let circuits = self.shared.circuits.lock();
        let circuits = circuits.as_ref().map_or(0, |circuits| circuits.by_name.len());
        f.debug_struct("Memory")
            .field("circuits", &circuits)
            .finish_non_exhaustive()
    }
}
