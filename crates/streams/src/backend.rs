//! Building blocks for writing your own backend. You do not need them to use the built-in backends.
//!
//! A backend implements [`Stream`](crate::Stream), whose [`join`](crate::Stream::join) returns a [`Member`]
//! for each consumer. The background task of the consumer calls it in a loop:
//!
//! 1. [`Member::beat`] is the heartbeat. It renews the lease, and returns the [`Assignment`] of partitions.
//!    An [`Assignor`] computes it for servers that do not.
//! 2. [`Member::exchange`] takes a [`FetchRequest`], stores its acknowledgements, and returns the next
//!    entries in a [`FetchResponse`].
//! 3. [`Member::wait`] sleeps until there may be new entries.
//!
//! Order per key, retries and dead letters are the consumer's job. A backend only stores the [`Attempts`] of
//! an entry, as opaque bytes. The cases of `streams::conformance` (feature `conformance`) check a backend.

#[doc(inline)]
pub use crate::{
    algorithm::{assignor::Assignor, attempts::Attempts},
    health::Watchlist,
    member::{Assignment, Entry, FetchRequest, FetchResponse, Member, Reread, RereadRecord},
    store::{BoxFuture, Capability, DynStream},
};
