//! Spawns the engine's tasks.
//!
//! Nothing here is generic. Otherwise each user's crate would compile Tokio's code for tasks again, for every
//! type of future.

use std::sync::Arc;

use backends::__private::compile_once;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{AbortHandle, JoinSet},
};

use super::Recovered;
use crate::backend::BoxFuture;

/// The number of sagas that are recovered at a time, not counting those that wait for a step. Their writes
/// share a synchronisation of the disk, which takes hardly longer than for a single one.
const MAX_RECOVERIES: usize = 4_096;

/// The tasks that recover sagas. They continue when this is dropped, whereas a plain `JoinSet` would abort
/// them.
pub(super) struct RecoveryTasks {
    permits: Arc<Semaphore>,
    running: JoinSet<Recovered>,
    total: Recovered,
}

pub(super) fn spawn(runtime: &Handle, task: BoxFuture<'static, ()>) -> AbortHandle {
    runtime.spawn(task).abort_handle()
}

impl RecoveryTasks {
    pub(super) fn new() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(MAX_RECOVERIES)),
            running: JoinSet::new(),
            total: Recovered::default(),
        }
    }

    /// Waits while `MAX_RECOVERIES` tasks hold a permit. The result is always `Some`, since the semaphore is
    /// never closed.
    pub(super) fn permit(&self) -> impl Future<Output = Option<OwnedSemaphorePermit>> + Send {
        compile_once(async { Arc::clone(&self.permits).acquire_owned().await.ok() })
    }

    pub(super) fn spawn(&mut self, saga: BoxFuture<'static, Recovered>) {
        self.running.spawn(saga);

        // Collects the tasks that have ended, so that they do not pile up.
        while let Some(joined) = self.running.try_join_next() {
            self.total += joined.unwrap_or_default();
        }
    }

    /// Waits until all tasks have ended.
    pub(super) fn join_all(&mut self) -> impl Future<Output = ()> + Send {
        compile_once(async {
            while let Some(joined) = self.running.join_next().await {
                self.total += joined.unwrap_or_default();
            }
        })
    }

    /// The outcomes of the tasks that have been collected. One that has panicked is not counted.
    pub(super) const fn total(&self) -> Recovered {
        self.total
    }
}

impl Drop for RecoveryTasks {
    fn drop(&mut self) {
        self.running.detach_all();
    }
}
