//! Building blocks for writing your own backend. You do not need them to use the built-in backends.
//!
//! A backend implements [`Stream`](crate::Stream), whose [`join`](crate::Stream::join) returns a [`Member`] for
//! each consumer. The consumer's background task calls these methods in a loop:
//!
//! 1. [`Member::beat`] is the heartbeat. It renews the lease, and returns the [`Assignment`] of partitions.
//!    If your server does not assign partitions itself, use an [`Assignor`].
//! 2. [`Member::exchange`] takes a [`FetchRequest`], stores its acknowledgements, and returns the next
//!    entries in a [`FetchResponse`].
//! 3. [`Member::wait`] sleeps until there may be new entries.
//!
//! The consumer takes care of per-key ordering, retries and dead letters. A backend only stores the [`Attempts`] of
//! an entry, as opaque bytes. To test your backend, run the cases in `streams::conformance` (feature
//! `conformance`).
//!
//! See `tests/conformance.rs` in this crate's source for how to run the conformance cases.
//!
//! # Optional parts
//!
//! With `Reread`, a key's backlog stays on the backend instead of in memory. This and other parts of the
//! contract are optional. To run their cases, set these flags in your `Capability`, or in the one that you
//! pass to `Fixture::with_capability`:
//!
//! | flag | if your backend |
//! |---|---|
//! | `tests_blocked_keys` | implements `Stream::blocked_keys` and `Reread` |
//! | `tests_watchlist` | returns a `Watchlist` from its members, and checks it in `Stream::health` |
//! | `tests_deletion` | deletes handled records, even behind one that waits, and implements `remove_group` |
//! | `tests_groups` | implements `groups`, `remove_group` and `create_group_at_end` |
//! | `tests_retries` | stores the attempt numbers in `FetchRequest::again`, so that a partition's next owner sees them in `Entry::tries` |
//! | `tests_waiting_records` | implements `Stream::waiting_records`, and the methods for groups |
//! | `tests_oldest_records` | implements `Stream::oldest_records`, and the methods for groups |
//! | `tests_purge` | implements the methods for groups, and `Stream::wait_for_transactions` if it has transactions |
//!
//! The first four flags count as set if your `Capability::backend` is `memory`, `disk`, `redis`, `valkey` or
//! `postgres`, as in a wrapper of those. For `kafka`, all of them but `tests_deletion` do.

#[doc(inline)]
pub use crate::{
    algorithm::{assignor::Assignor, attempts::Attempts},
    health::Watchlist,
    member::{Assignment, Entry, FetchRequest, FetchResponse, Member, Reread, RereadRecord},
    store::{BoxFuture, Capability, DynStream},
};
