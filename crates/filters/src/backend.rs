//! The types that an implementation of [`Membership`](crate::Membership) needs. Users of a filter need none
//! of them.
//!
//! The feature `conformance` has the test cases that an implementation must pass.

pub use crate::membership::{Capability, PendingWrite};
