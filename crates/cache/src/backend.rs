//! Types for implementing your own [`Store`](crate::Store). You do not need them to use a cache.
//!
//! [`slot`](crate::slot) defines the rule that a store applies to each key, and the `conformance` feature provides
//! the tests that it must pass. Also implement [`InvalidationSource`] if you want [`Tiered`](crate::Tiered) to keep
//! local copies of your store's entries.
//!
//! See `tests/conformance.rs` in this crate's source for how to run the conformance cases. If `Case::needs`
//! returns an error for your backend's `Capability`, report the case as skipped.

pub use backends::BoxFuture;

pub use crate::{
    slot::responses::{FillResponse, LeaseResponse, LeaseToken, Refusal},
    store::{
        Capability, Entry, Fill, InvalidationEvent, InvalidationSource, InvalidationStream, LeaseRequest,
        Namespace,
    },
};
