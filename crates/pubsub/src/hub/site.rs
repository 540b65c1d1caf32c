//! Tells the publishes of a task's branches apart.
//!
//! The branches share the task's waker, but each has its own memory, so a loop in one branch publishes from the same
//! address each time.

use std::ptr;

use backends::BoxFuture;

use super::cycle::QueueId;

tokio::task_local! {
    /// The address in its branch of the boxed publish that is being polled.
    static CALLER: usize;
}

/// Where a publish waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Site {
    /// From [`caller`].
    pub(super) caller: usize,
    pub(super) queue: QueueId,
}

/// Runs a boxed publish. Its own address says nothing, because the allocator gives the same one to all branches in turn.
pub(crate) async fn from_this_branch<T>(mut publish: BoxFuture<'_, T>) -> T {
    CALLER.scope(ptr::from_ref(&publish).addr(), &mut publish).await
}

/// Returns an address within the branch of the current publish. `own` is one within the future of that publish.
pub(super) fn caller(own: usize) -> usize {
    CALLER.try_get().unwrap_or(own)
}
