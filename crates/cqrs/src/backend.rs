//! The types that you need to implement [`EventStore`](crate::EventStore), [`Feed`](crate::Feed) or
//! [`CheckpointStore`] for your own backend.
//!
//! Test your implementation with `cqrs::conformance` (feature `conformance`).
//!
//! See `tests/conformance.rs` in this crate's source for how to run the conformance cases. If `Case::needs`
//! returns an error for your backend's `Capability`, report the case as skipped.
//!
//! Implement `EventStore`, or only `Feed` for a read-only log. A `CheckpointStore` holds the readers'
//! progress and the snapshots.
//!
//! # Appends
//!
//! An append must do three things in one atomic step on the stream's shard: reject command ids that are
//! already stored, check that the stream is at the expected version, and number the events without gaps. You
//! can use a server-side script, for example, or a conditional insert at the end of a log.
//!
//! - Store the bytes of `NewEvents::raw_metadata`, and return them with `BatchBuilder::push`.
//! - To detect lost events, store `NewEvents::stamp`, return it with `BatchBuilder::set_stamp`, check
//!   `NewEvents::base`, and set `Capability::stamps`.

#[doc(inline)]
pub use crate::{
    batch::{Batch, BatchBuilder},
    stamp::Base,
    store::{BoxFuture, Capability, CheckpointStore, DynCheckpointStore, DynFeed, Register},
};
