//! What the author of a backend for shared circuits needs.
//!
//! A backend implements [`Store`]: it applies a [`SyncRequest`] atomically, and returns the [`SharedState`].
//! The module `conformance` (feature `conformance`) has the cases that it must pass.

#[doc(inline)]
pub use crate::{
    fleet::{SharedState, SyncRequest},
    store::{BoxFuture, Capability, DynStore, Store},
};
