//! The contract of a server that keeps the queues of a semaphore.
//!
//! A server applies the [rule](super::rule), and also removes each ticket whose lease has ended by its own clock. If
//! more than a whole lease is left, that clock was set back, and the server shortens the rest to one lease.

use std::sync::Arc;

use backends::{BoxFuture, Result};

use super::Terms;

pub(super) trait Server: Send + Sync + 'static {
    /// The name of the backend in errors.
    fn backend(&self) -> &'static str;

    fn batching(&self) -> Batching;

    /// Applies the changes of each request atomically and in order, all in one round trip. Returns a reply for each
    /// request. No two requests have the same key.
    ///
    /// A reply is the number of holders, followed for each change by the place of its ticket in the queue. Places are
    /// those after all changes, and count from 1. A ticket that is not in the queue has the place 0.
    fn exchange<'a>(&'a self, lane: Lane, requests: &'a [Request]) -> BoxFuture<'a, Vec<Result<Vec<u32>>>>;
}

/// The kinds of batches, from the most urgent one to the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Renewals,
    /// Requests in which a ticket leaves. They may also pass its permit on.
    Releases,
    /// Requests that only ask for permits or count them, such as the polls of waiters.
    Others,
}

impl Lane {
    pub(super) const ALL: [Self; 3] = [Self::Renewals, Self::Releases, Self::Others];
}

#[derive(Clone, Copy)]
pub(super) struct Batching {
    pub(super) max_requests: usize,
    /// Each urgent lane may exceed this by an eighth.
    pub(super) max_in_flight: usize,
}

/// The changes to the queue of one key. A request without changes only counts the holders.
pub(super) struct Request {
    pub(super) key: Arc<[u8]>,
    /// Those that leave come first.
    pub(super) changes: Vec<Change>,
}

pub(super) struct Change {
    pub(super) action: Action,
    /// Identifies the ticket among those of all processes.
    pub(super) id: u128,
    pub(super) terms: Terms,
}

/// All actions are idempotent, and all but `Leave` start a new lease if the ticket is in the queue. The scripts know
/// them by their numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Removes the ticket.
    Leave = 0,
    /// Never adds the ticket.
    Renew = 1,
    /// Adds the ticket, even if it has to wait.
    Join = 2,
    /// Adds the ticket only if it holds a permit at once.
    Take = 3,
}
