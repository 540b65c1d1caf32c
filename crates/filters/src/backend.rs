//! Types for implementing your own [`Membership`](crate::Membership) backend or [`Scan`](crate::Scan).
//!
//! The `conformance` feature provides the tests that your implementation must pass.
//!
//! See `tests/conformance.rs` in this crate's source for how to run the conformance cases. If `Case::needs`
//! returns an error for your backend's `Capability`, report the case as skipped.

pub use backends::BoxFuture;

pub use crate::membership::{Capability, PendingWrite};
