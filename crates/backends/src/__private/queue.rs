//! A bounded queue of jobs that one task executes in batches.
//!
//! No task runs while the queue is empty. If the queue has no [`Worker`] when you add a job, you get a new one
//! and must spawn it.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::{Error, ErrorKind, Retry};

/// A queue of pending jobs. It has at most one [`Worker`], and always has one while it is not empty.
#[derive(Debug)]
pub struct Queue<T>(Arc<Mutex<State<T>>>);

#[derive(Debug)]
struct State<T> {
    waiting: VecDeque<T>,
    has_worker: bool,
}

/// The error that [`Queue::push`] returns when the queue is full.
#[derive(Debug)]
pub struct Full;

/// Takes the jobs of a [`Queue`] until none are left.
///
/// If the worker is dropped early because the runtime shuts down, the queued jobs are dropped too. The next job
/// gets a new worker.
#[derive(Debug)]
pub struct Worker<T> {
    queue: Queue<T>,
    is_finished: bool,
}

impl<T> Queue<T> {
    /// Adds a job. If the queue has no worker, returns a new one, which the caller runs in a task.
    ///
    /// # Errors
    ///
    /// Fails if the queue already holds `capacity` jobs.
    pub fn push(&self, job: T, capacity: usize) -> Result<Option<Worker<T>>, Full> {
        self.try_push(job, capacity).map_err(|_| Full)
    }

    /// Adds a job as [`push`](Self::push) does.
    ///
    /// # Errors
    ///
    /// Gives the job back if the queue already holds `capacity` jobs.
    pub fn try_push(&self, job: T, capacity: usize) -> Result<Option<Worker<T>>, T> {
        let mut state = self.lock();
        if state.waiting.len() >= capacity {
            return Err(job);
        }

        state.waiting.push_back(job);
        if state.has_worker {
            return Ok(None);
        }

        state.has_worker = true;
        Ok(Some(Worker {
            queue: Self(Arc::clone(&self.0)),
            is_finished: false,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State {
            waiting: VecDeque::new(),
            has_worker: false,
        })))
    }
}

impl<T> Worker<T> {
    /// Takes the oldest jobs, up to the number that `batch_size` returns. Returns `None` if the queue is empty,
    /// after which the worker is finished and must not be used again.
    pub fn next_batch(&mut self, batch_size: impl FnOnce(&VecDeque<T>) -> usize) -> Option<Vec<T>> {
        self.next_batch_or_empty(batch_size, || false)
    }

    /// Takes jobs as [`next_batch`](Self::next_batch) does, but returns an empty batch instead of finishing
    /// while `has_other_work` returns `true`. Both closures are called under the lock of the queue.
    pub fn next_batch_or_empty(
        &mut self,
        batch_size: impl FnOnce(&VecDeque<T>) -> usize,
        has_other_work: impl FnOnce() -> bool,
    ) -> Option<Vec<T>> {
        let mut state = self.queue.lock();
        if state.waiting.is_empty() && !has_other_work() {
            state.has_worker = false;
            self.is_finished = true;
            return None;
        }

        let count = batch_size(&state.waiting).min(state.waiting.len());
        Some(state.waiting.drain(..count).collect())
    }

    /// Puts jobs back at the front of the queue, keeping their order.
    pub fn put_back(&self, jobs: Vec<T>) {
        let mut state = self.queue.lock();
        for job in jobs.into_iter().rev() {
            state.waiting.push_front(job);
        }
    }
}

impl<T> Drop for Worker<T> {
    fn drop(&mut self) {
        if !self.is_finished {
            let mut state = self.queue.lock();
            state.has_worker = false;
            state.waiting.clear();
        }
    }
}

/// Creates the error for a caller whose job was dropped without a reply.
#[must_use]
pub fn abandoned(backend: &'static str, op: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, backend, op, "the runtime has shut down").with_retry(Retry::Ambiguous)
}
