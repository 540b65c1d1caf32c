//! The types for implementing an [`EventStore`](crate::EventStore), a [`Feed`] or a
//! [`CheckpointStore`] on another storage.
//!
//! Test an implementation with the cases of `cqrs::conformance` (feature `conformance`).

#[doc(inline)]
pub use crate::{
    batch::{Batch, BatchBuilder},
    stamp::Base,
    store::{BoxFuture, Capability, CheckpointStore, DynCheckpointStore, DynFeed, Feed, Register},
};
