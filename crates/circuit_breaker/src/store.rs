//! The contract of a backend that shares circuits between processes.

use std::{fmt, sync::Arc};

use backends::{BoxFuture, Result};

use crate::{
    FleetRules,
    backend::{SharedState, SyncRequest},
};

backends::contract! {
    /// A backend that stores the circuits that a fleet of processes shares.
    ///
    /// # Contract
    ///
    /// [`sync`](Store::sync) must be atomic, so that concurrent calls behave as if they ran one at a time. On a
    /// server, it takes one round trip. All values are integers below 2^53, so that a Lua script can implement the
    /// same rule exactly. An unknown circuit is closed and has epoch 0. You may delete a circuit once it behaves
    /// like an unknown one. Test your implementation with `circuit_breaker::conformance`, which requires the
    /// `conformance` feature.
    ///
    /// Calls through a breaker never wait for the store. Each process runs its own circuit, tells the store when
    /// that circuit opens, and polls the shared state.
    ///
    /// ```
    /// use circuit_breaker::{FleetRules, Memory, State, backend::{Store, SyncRequest}};
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> circuit_breaker::Result<()> {
    /// let store = Memory::new();
    /// // Two processes have to agree.
    /// let rules = FleetRules::new(2, Duration::from_secs(30));
    /// let first = store.sync("payments", &rules, 1, SyncRequest::Open { epoch: 0 }).await?;
    /// assert_eq!(first.state, State::Closed);
    /// let second = store.sync("payments", &rules, 2, SyncRequest::Open { epoch: 0 }).await?;
    /// assert_eq!(second.state, State::Open);
    /// # Ok(())
    /// # }
    /// ```
    pub trait Store: fmt::Debug + Send + Sync {
        /// Returns the capabilities of this backend.
        fn capability(&self) -> Capability;

        /// Applies a request to `circuit`, and returns its shared state. `process` identifies the sender, and must
        /// be unique within the fleet.
        ///
        /// # Errors
        ///
        /// Returns connection errors, [`Closed`](crate::ErrorKind::Closed) after [`close`](Store::close), or
        /// [`Overloaded`](crate::ErrorKind::Overloaded) if the store cannot hold another circuit.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may or may not have taken effect. If it was granted a probe, another process can take
        /// over once the probe's lease expires.
        fn sync(
            &self,
            circuit: &str,
            rules: &FleetRules,
            process: u64,
            request: SyncRequest,
        ) -> impl Future<Output = Result<SharedState>> + Send;

        /// Checks whether the backend can serve requests. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns an error if the backend is unavailable.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the store: later calls return [`Closed`](crate::ErrorKind::Closed). Closing twice is not an
        /// error. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns an error if requests in progress did not complete in time.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// An object-safe version of [`Store`], for a backend that is chosen at run time. Every `Store` implements it, and
/// `Arc<dyn DynStore>` implements `Store`.
// `backends::contract!` defines the macro `Store!`, which repeats the methods of the trait: `declared` with
// boxed futures, `boxed` as calls of `Store`, and `forwarded` as calls of `DynStore`.
pub trait DynStore: fmt::Debug + Send + Sync {
    Store!(declared);
}

impl<S: Store> DynStore for S {
    Store!(boxed);
}

// For any lifetime, because the compiler does not know in a spawned task that it is `'static`.
impl Store for Arc<dyn DynStore + '_> {
    Store!(forwarded);
}

backends::capability! {
    /// Describes what a store supports.
    pub struct Capability {
        /// The name of the backend, as used in errors and metrics.
        pub backend: &'static str,
        /// Whether the store uses the server's clock, rather than each process's own.
        pub server_clock: bool = false,
        /// Whether other processes share the circuits.
        pub shared: bool = false,
    }
}
