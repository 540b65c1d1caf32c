//! The traits and rules that you need to write your own backend.
//!
//! Implement [`Store`], and also [`BatchStore`] if many requests can share a round trip. If your backend only
//! stores bytes, apply the [`Limit`](crate::Limit), which is a [`Rule`], to a [`LimitState`]. Test it with
//! the `conformance` module (feature `conformance`).

#[doc(inline)]
pub use crate::{
    bucket::BucketState,
    limit::LimitState,
    rule::{Rule, State},
    store::{BatchStore, BoxFuture, Capability, DynStore, Remaining, Request, Response, Store},
};
