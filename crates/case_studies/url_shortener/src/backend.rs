//! What the writer of a backend needs: the traits that a store implements, and the types in their methods.
//!
//! A type that implements [`Store`] and [`ClickStore`] is a [`DynStore`](crate::DynStore), and can be passed
//! to [`Shortener::builder`](crate::Shortener::builder).

pub use crate::{
    clicks::{Batch, Click, ClickCounts},
    details::Change,
    store::{BoxFuture, Capability, ClickStore, ImportedLink, NewLink, Store},
};
