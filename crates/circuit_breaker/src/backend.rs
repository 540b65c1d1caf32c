//! Types for implementing your own store of shared circuits.
//!
//! A backend implements [`Store`]: it applies a [`SyncRequest`] atomically, and returns the [`SharedState`].
//! The `conformance` module, which requires the feature of the same name, has the tests that it must pass.

#[doc(inline)]
pub use crate::{
    fleet::{SharedState, SyncRequest},
    store::{BoxFuture, Capability, DynStore, Store},
};
