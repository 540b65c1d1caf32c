//! The types that an implementation of [`Store`](crate::Store) needs. Users of a cache need none of them.
//!
//! [`slot`](crate::slot) has the rule that a store applies to each key, and the feature `conformance` has the
//! test cases that it must pass. Implement [`InvalidationSource`] as well, so that [`Tiered`](crate::Tiered)
//! can keep copies of the entries.

pub use crate::{
    slot::{FillResponse, LeaseResponse, LeaseToken, Refusal},
    store::{
        BoxFuture, Capability, Entry, Fill, InvalidationEvent, InvalidationSource, InvalidationStream,
        LeaseRequest,
    },
};
