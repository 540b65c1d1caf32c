//! The contract of a server that stores a queue.

use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use backends::Result;
use service::ownership;

use super::{batch::WriteBatch, loaded::LoadedValues};
use crate::provider::BoxFuture;

/// The values of one queue, which one process owns at a time. Each instance belongs to a process that owns
/// the queue or wants to.
pub(super) trait QueueStorage: fmt::Debug + Send + Sync + 'static {
    fn backend(&self) -> &'static str;

    /// The most bytes that a value may have.
    fn most_bytes(&self) -> usize;

    /// Takes the queue, unless another process owns it, which has written within its lease.
    fn claim(&self, lease: Duration) -> BoxFuture<'_, Result<bool>>;

    /// The [`holder`] that owns the queue, if the server can tell.
    fn holder(&self) -> BoxFuture<'_, Result<Option<String>>> {
        Box::pin(async { Ok(None) })
    }

    /// Loads all values, after a claim.
    fn load(&self) -> BoxFuture<'_, Result<LoadedValues>>;

    /// Writes all of `batch`, and extends the lease. Returns `false`, with nothing written, if another
    /// process owns the queue. After an error, the batch is written again, together with later changes.
    fn write<'a>(&'a self, batch: &'a WriteBatch, lease: Duration) -> BoxFuture<'a, Result<bool>>;

    /// Releases the queue, so that another process can take it at once.
    fn release(&self) -> BoxFuture<'_, Result<()>>;

    /// Deletes the queue.
    fn remove(&self) -> BoxFuture<'_, Result<()>>;
}

/// The name of this process in a lease: a word that no other process has, and the place where it runs.
/// Earlier releases write the word alone.
pub(super) fn holder() -> String {
    let random = || RandomState::new().hash_one(0);
    format!("{:016x}{:016x} {}", random(), random(), ownership::this_process())
}

/// The place where the process of a lease runs.
pub(super) fn place_of(holder: &str) -> Option<&str> {
    holder.split_once(' ').map(|(_, place)| place)
}
