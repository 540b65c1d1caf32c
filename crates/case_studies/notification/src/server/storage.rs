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

    /// The size limit of one value.
    fn max_value_bytes(&self) -> usize;

    /// Fails if the server's settings lose acknowledged writes.
    fn check_durable(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Whether the last write has found the server out of memory. Writes go on, because sending makes room, so the caller
    /// has to stop adding notifications and recipients.
    fn is_full(&self) -> bool {
        false
    }

    /// Takes the queue, unless another process holds a lease on it. Returns whether it did.
    fn claim(&self, lease: Duration) -> BoxFuture<'_, Result<bool>>;

    /// The [name](new_holder_name) of the process that owns the queue, if the server knows it.
    fn holder(&self) -> BoxFuture<'_, Result<Option<String>>> {
        Box::pin(async { Ok(None) })
    }

    /// Reads the named value, whichever process owns the queue.
    fn peek<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Box<[u8]>>>>;

    /// Loads all values, after a claim.
    fn load(&self) -> BoxFuture<'_, Result<LoadedValues>>;

    /// Writes all of `batch`, and extends the lease. Nothing is written if another process has taken over.
    /// After an error, the batch is written again, together with later changes.
    fn write<'a>(&'a self, batch: &'a WriteBatch, lease: Duration) -> BoxFuture<'a, Result<Ownership>>;

    /// Releases the queue, so that another process can take it at once.
    fn release(&self) -> BoxFuture<'_, Result<()>>;

    /// Deletes the queue.
    fn remove(&self) -> BoxFuture<'_, Result<()>>;
}

/// What a write has shown about who owns the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    /// This process owns it.
    Kept,
    /// Another process has taken over.
    Lost,
}

impl Ownership {
    pub(super) const fn kept_if(is_owner: bool) -> Self {
        if is_owner { Self::Kept } else { Self::Lost }
    }
}

/// The name of this process in a lease: a random token, and a description like `process 4711 on web-1`. A
/// name that is read from a server may lack the description.
pub(super) fn new_holder_name() -> String {
    let random = || RandomState::new().hash_one(0);
    format!("{:016x}{:016x} {}", random(), random(), ownership::this_process())
}

/// The description in the [name of a holder](new_holder_name).
pub(super) fn process_of(holder: &str) -> Option<&str> {
    holder.split_once(' ').map(|(_, process)| process)
}
