//! Types for implementing your own [`Membership`](crate::Membership) backend. You do not need them to use a filter.
//!
//! The `conformance` feature provides the tests that your implementation must pass.

pub use crate::membership::{Capability, PendingWrite};
