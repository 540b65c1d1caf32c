//! What the writer of a backend for named boards needs.
//!
//! Implement [`Store`], and describe the backend by a [`Capability`]. The type is then also a
//! [`DynStore`](crate::DynStore), which the service over HTTP takes.

pub use crate::named::{
    query::Query,
    store::{Capability, Store},
};
