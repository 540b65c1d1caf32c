//! Building blocks for writing your own backend. You do not need them to use the built-in backends.
//!
//! A backend implements [`Stream`](crate::Stream), whose [`join`](crate::Stream::join) returns a [`Member`] for
//! each consumer. The consumer's background task calls these methods in a loop:
//!
//! 1. [`Member::heartbeat`] is the heartbeat. It renews the lease, and returns the [`Assignment`] of partitions.
//!    If your server does not assign partitions itself, use an [`Assignor`].
//! 2. [`Member::fetch`] takes a [`FetchRequest`], stores its acknowledgements, and returns the next
//!    entries in a [`FetchResponse`].
//! 3. [`Member::wait`] sleeps until there may be new entries.
//!
//! The consumer takes care of per-key ordering, retries and dead letters. A backend only stores the [`Attempts`] of
//! an entry, as opaque bytes. To test your backend, run the cases in `streams::conformance` (feature
//! `conformance`).
//!
//! See `tests/conformance.rs` in this crate's source for how to run the conformance cases.
//!
//! # Wrappers
//!
//! The methods of `Stream` and `Member` are required, because each one carries a guarantee. If you wrap a stream,
//! forward all of them, and the [`Capability`], to the stream and the member inside.

#[doc(inline)]
pub use crate::{
    algorithm::{assignor::Assignor, attempts::Attempts, retention::Expiring},
    dead::{DeadLetterOpener, dead_letter_name},
    health::Watchlist,
    member::{Assignment, Entry, FetchRequest, FetchResponse, Member, Reread, RereadRecord},
    store::{BoxFuture, Capability},
};
