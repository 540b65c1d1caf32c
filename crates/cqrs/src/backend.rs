//! The types that you need to implement [`EventStore`](crate::EventStore), [`Feed`] or [`CheckpointStore`] for your
//! own backend.
//!
//! Test your implementation with `cqrs::conformance` (feature `conformance`).

#[doc(inline)]
pub use crate::{
    batch::{Batch, BatchBuilder},
    stamp::Base,
    store::{BoxFuture, Capability, CheckpointStore, DynCheckpointStore, DynFeed, Feed, Register},
};
