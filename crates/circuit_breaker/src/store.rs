//! The contract of a backend that shares circuits between processes.

use std::{fmt, pin::Pin, sync::Arc};

use backends::Result;

use crate::{FleetRules, SharedState, SyncRequest};

/// A boxed future, as the methods of object-safe traits return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

backends::contract! {
    /// The contract of a backend that keeps the shared circuits of a fleet of processes.
    ///
    /// # Contract
    ///
    /// [`ask`](Store::ask) is one atomic step, and one round trip if there is a server: concurrent calls get
    /// the results of some serial order. All values are whole numbers below 2^53, so that a script can mirror
    /// the rule. An unknown circuit is closed, at epoch 0. A circuit that would give the same responses may
    /// be deleted. Implementors run the cases of `circuit_breaker::conformance` (feature `conformance`).
    ///
    /// Calls of a service never wait for a store. A process evaluates its own circuit, informs the store when
    /// that one opens, and regularly reads the state of the fleet.
    ///
    /// ```
    /// use circuit_breaker::{FleetRules, Memory, State, Store, backend::SyncRequest};
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> circuit_breaker::Result<()> {
    /// let store = Memory::new();
    /// // Two processes have to agree.
    /// let rules = FleetRules::new(2, Duration::from_secs(30));
    /// let first = store.ask("payments", &rules, 1, SyncRequest::Open { epoch: 0 }).await?;
    /// assert_eq!(first.state, State::Closed);
    /// let second = store.ask("payments", &rules, 2, SyncRequest::Open { epoch: 0 }).await?;
    /// assert_eq!(second.state, State::Open);
    /// # Ok(())
    /// # }
    /// ```
    pub trait Store: fmt::Debug + Send + Sync {
        /// Properties that differ between backends.
        fn capability(&self) -> Capability;

        /// Sends a request about `circuit` for `process`, a number that is unique in the fleet.
        ///
        /// # Errors
        ///
        /// [`Closed`](crate::ErrorKind::Closed) after [`close`](Store::close),
        /// [`Overloaded`](crate::ErrorKind::Overloaded) if the store cannot hold another circuit, otherwise
        /// the errors of the connection.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may or may not have taken effect. If it was granted a probe, that one is replaced
        /// after its lease.
        #[doc(alias = "sync")]
        fn ask(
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
        /// If it cannot serve requests now.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the store: later calls return [`Closed`](crate::ErrorKind::Closed). Closing twice is not an
        /// error. Cancel safe.
        ///
        /// # Errors
        ///
        /// If requests in progress could not be completed in time.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// The object-safe twin of [`Store`], for a backend that is chosen at run time. Every `Store` implements it,
/// and an `Arc<dyn DynStore>` is a `Store` again.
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
    /// Properties that differ between backends.
    pub struct Capability {
        /// The name of the backend, as used in errors and metrics.
        pub backend: &'static str,
        /// The time is that of the server, not of each process.
        pub server_clock: bool = false,
        /// Other processes share the circuits.
        pub shared: bool = false,
    }
}
