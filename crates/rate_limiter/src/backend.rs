//! The traits and rules that you need to write your own backend.
//!
//! Implement [`Store`](crate::Store), and also [`BatchStore`] if many requests can share a round trip. If your backend only
//! stores data and cannot run the algorithm itself, load the key's [`LimitState`], call the [`Rule`] methods of
//! the [`Limit`](crate::Limit) on it, and write it back atomically. Test your backend with the `conformance`
//! module (feature `conformance`).
//!
//! See `tests/conformance.rs` in this crate's source for how to run the conformance cases. If `Case::needs`
//! returns an error for your backend's `Capability`, report the case as skipped.

#[doc(inline)]
pub use crate::{
    bucket::BucketState,
    limit::LimitState,
    rule::{Rule, State},
    store::{BatchStore, BoxFuture, Capability, Remaining, Request, Response},
};
