//! What the author of a backend needs: the contract to implement, and the pure rules to apply or mirror.
//!
//! A backend implements [`Store`], and [`BatchStore`] if many requests can share a round trip. One that only
//! keeps bytes applies [`Limit`](crate::Limit), which is a [`Rule`], to a [`LimitState`]. The module
//! `conformance` (feature `conformance`) has the cases that it must pass.

#[doc(inline)]
pub use crate::{
    bucket::BucketState,
    limit::LimitState,
    rule::{Rule, State},
    store::{BatchStore, BoxFuture, Capability, DynStore, Remaining, Request, Response, Store},
};
