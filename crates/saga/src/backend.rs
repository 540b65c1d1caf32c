//! The types for implementing a [`SagaLog`](crate::SagaLog) on your own storage backend.
//!
//! A log stores opaque records for each saga, and a [`Head`](crate::Head) that says which engine may append.
//! Test an implementation with the test cases in `saga::conformance` (feature `conformance`).
//!
//! To implement a [`Barrier`](crate::Barrier) in your own database, store a [`Mark`] for each key and apply
//! [`admit`] to it.

#[doc(inline)]
pub use crate::{
    barrier::{Admission, Mark, admit},
    store::{Append, BoxFuture, Capability, Lease, Stored},
};
