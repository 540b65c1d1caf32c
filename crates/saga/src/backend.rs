//! The types for implementing a [`SagaLog`](crate::SagaLog) on your own storage backend.
//!
//! A log stores opaque records for each saga, and a [`Head`](crate::Head) that says which engine may append.
//! Test an implementation with the test cases in `saga::conformance` (feature `conformance`).
//!
//! To implement a [`Barrier`](crate::Barrier) in your own database, store a [`Mark`] for each key and apply
//! [`admit`] to it.
//!
//! See `tests/conformance.rs` in this crate's source for how to run the conformance cases. If `Case::needs`
//! returns an error for your backend's `Capability`, report the case as skipped.

#[doc(inline)]
pub use crate::{
    barrier::{Admission, Mark, admit},
    store::{Append, BoxFuture, Capability, DefaultRetention, Lease, Stored},
};
