//! The queue between the two threads of one direction.
//!
//! It is bounded in bytes. With a bound in chunks, many small requests would fill it within one delay, and
//! the next ones would wait for two.

use std::{
    collections::VecDeque,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

/// The reader waits while the queue holds this many bytes.
const MAX_BYTES: usize = 1 << 20;

/// The bytes of one read, and its time. An empty chunk marks the end of the stream.
pub(super) struct Chunk {
    pub(super) read_at: Instant,
    pub(super) bytes: Vec<u8>,
}

/// One end of the queue. Dropping either end closes it.
pub(super) struct Queue(Arc<(Mutex<Contents>, Condvar)>);

#[derive(Default)]
struct Contents {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    is_closed: bool,
}

impl Queue {
    pub(super) fn pair() -> (Self, Self) {
        let shared = Arc::default();
        (Self(Arc::clone(&shared)), Self(shared))
    }

    /// Waits for room, and adds `chunk`. Returns `false` if the queue is closed.
    pub(super) fn push(&self, chunk: Chunk) -> bool {
        let mut contents = self.wait_until(|contents| contents.bytes < MAX_BYTES);
        contents.bytes += chunk.bytes.len();
        contents.chunks.push_back(chunk);

        self.0.1.notify_all();
        !contents.is_closed
    }

    /// Waits for a chunk. Returns `None` once the queue is closed and empty.
    pub(super) fn pop(&self) -> Option<Chunk> {
        let mut contents = self.wait_until(|contents| !contents.chunks.is_empty());
        let chunk = contents.chunks.pop_front()?;
        contents.bytes -= chunk.bytes.len();

        self.0.1.notify_all();
        Some(chunk)
    }

    /// Waits until `condition` holds or the queue is closed.
    fn wait_until(&self, condition: impl Fn(&Contents) -> bool) -> MutexGuard<'_, Contents> {
        let (contents, changed) = &*self.0;
        let contents = contents.lock().unwrap_or_else(PoisonError::into_inner);
        changed
            .wait_while(contents, |contents| !contents.is_closed && !condition(contents))
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.wait_until(|_| true).is_closed = true;
        self.0.1.notify_all();
    }
}
