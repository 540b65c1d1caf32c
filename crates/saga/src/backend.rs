//! The types for implementing a [`SagaLog`](crate::SagaLog) on another storage.
//!
//! A log stores opaque records for each saga, and a [`Head`](crate::Head) that says which engine may append.
//! Test an implementation with the cases of `saga::conformance` (feature `conformance`).

#[doc(inline)]
pub use crate::store::{Append, BoxFuture, Capability, Lease, Stored};
