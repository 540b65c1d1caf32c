//! Types for implementing your own store of shared circuits.
//!
//! A backend implements [`Store`]: it applies a [`SyncRequest`] atomically, and returns the [`SharedState`].
//! The `conformance` module, which requires the feature of the same name, has the tests that it must pass.
//!
//! See `tests/conformance.rs` in this crate's source for how to run the conformance cases. If `Case::needs`
//! returns an error for your backend's `Capability`, report the case as skipped.

pub use backends::BoxFuture;

#[doc(inline)]
pub use crate::{
    fleet::{SharedState, SyncRequest},
    store::{Capability, Store},
};
