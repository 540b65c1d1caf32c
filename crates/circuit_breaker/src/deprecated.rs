//! The names of release 0.1.0 that have been replaced.

use std::time::Duration;

use clock::Clock;

pub use crate::backend::SyncRequest as Ask;
use crate::{
    FleetRules, Memory, Result,
    backend::{SharedState, SyncRequest},
};

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `backend::SharedState`")]
pub type Answer = SharedState;

impl FleetRules {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `vote_ttl`")]
    #[must_use]
    pub fn remember(self, length: Duration) -> Self {
        self.vote_ttl(length)
    }
}

impl<C: Clock> Memory<C> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `sync_now`")]
    pub fn ask_now(
        &self,
        circuit: &str,
        rules: &FleetRules,
        process: u64,
        request: SyncRequest,
    ) -> Result<SharedState> {
        self.sync_now(circuit, rules, process, request)
    }
}

#[cfg(feature = "fleet")]
impl crate::FleetMember {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `is_connected`")]
    #[must_use]
    pub fn is_in_touch(&self) -> bool {
        self.is_connected()
    }
}

#[cfg(feature = "tower")]
pub(crate) mod tower {
    use std::time::Duration;

    use clock::{Clock, PreciseClock};

    use crate::tower::{AsError, Budget, ByResult, CircuitBreakerLayer, CircuitBreakerService, RetryLayer};
    pub use crate::tower::{Classify as Judge, IgnoreRejections as MadeCalls};

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `CircuitBreakerService`")]
    pub type Guarded<S, J = ByResult, O = AsError, C = PreciseClock> = CircuitBreakerService<S, J, O, C>;

    impl<J, O, C: Clock> CircuitBreakerLayer<J, O, C> {
        #[doc(hidden)]
        #[deprecated(since = "0.1.1", note = "use `classify_with`")]
        #[must_use]
        pub fn judged_by<K>(self, classifier: K) -> CircuitBreakerLayer<K, O, C> {
            self.classify_with(classifier)
        }
    }

    impl<J> RetryLayer<J> {
        #[doc(hidden)]
        #[deprecated(since = "0.1.1", note = "use `classify_with`")]
        #[must_use]
        pub fn judged_by<K>(self, classifier: K) -> RetryLayer<K> {
            self.classify_with(classifier)
        }

        #[doc(hidden)]
        #[deprecated(since = "0.1.1", note = "use `backoff`")]
        #[must_use]
        pub fn pauses(self, first: Duration, max: Duration) -> Self {
            self.backoff(first, max)
        }
    }

    impl Budget {
        #[doc(hidden)]
        #[deprecated(since = "0.1.1", note = "use `remaining`")]
        #[must_use]
        pub fn left(&self) -> u64 {
            self.remaining()
        }
    }
}
