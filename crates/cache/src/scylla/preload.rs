//! Writes many rows to a CQL table at once, to populate it before a cache serves it.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use tokio::task::{JoinError, JoinSet};

use super::{BACKEND, CqlSource};
use crate::{Key, Source};

impl<K: Key, V: Send + Sync + 'static> CqlSource<K, V> {
    /// Writes all `rows`, with up to `in_flight` concurrent writes, and returns how many it wrote. An `in_flight`
    /// of 64 to 128 keeps a server busy. Use this only for tables that are not cached yet, because it does not
    /// invalidate entries.
    ///
    /// # Errors
    ///
    /// Returns the error of the first row that could not be written. Other rows may or may not have been
    /// written.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the writes in flight. Some of the rows may already have been written.
    pub async fn store_many<I>(self: &Arc<Self>, rows: I, in_flight: usize) -> Result<u64>
    where
        I: IntoIterator<Item = (K, V)>,
        I::IntoIter: Send + 'static,
    {
        // All tasks take their rows from one iterator. It is fused, because each of them calls it after its
        // end.
        let rows = Arc::new(Mutex::new(rows.into_iter().fuse()));
        let mut writers = JoinSet::<Result<u64>>::new();
        for _ in 0..in_flight.max(1) {
            let source = Arc::clone(self);
            let rows = Arc::clone(&rows);

            writers.spawn(async move {
                let mut written = 0;
                loop {
                    let Some((key, value)) = rows.lock().next() else {
                        return Ok(written);
                    };

                    source
                        .store(&key, Some(&value))
                        .await
                        .map_err(|failed| failed.error)?;
                    written += 1;
                }
            });
        }

        let mut written = 0;
        while let Some(writer) = writers.join_next().await {
            written += writer.map_err(join_error)??;
        }
        Ok(written)
    }
}

/// Resumes the panic of a writing task. A task that was cancelled means that the runtime is shutting down.
fn join_error(error: JoinError) -> Error {
    match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(error) => Error::new(
            ErrorKind::Closed,
            BACKEND,
            "store",
            "the runtime is shutting down",
        )
        .with_source(error),
    }
}
