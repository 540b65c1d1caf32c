//! Runs futures from the synchronous code of a binary.
//!
//! The types of futures are erased here. Otherwise Tokio's schedulers are compiled again for each call.

use std::{
    io,
    pin::{Pin, pin},
    sync::Arc,
};

use backends::BoxFuture;
use tokio::{
    runtime::{self, Builder, Handle},
    task::{JoinHandle, block_in_place},
};

/// A Tokio runtime for a service, or for the connections and tasks that outlive a run.
/// It stops when its last clone is dropped.
#[derive(Clone, Debug)]
pub struct Runtime(Arc<runtime::Runtime>);

impl Runtime {
    /// Starts a runtime with one thread for each CPU.
    ///
    /// # Errors
    ///
    /// Returns an error if the system refuses threads or file descriptors.
    pub fn new() -> io::Result<Self> {
        runtime::Runtime::new().map(Arc::new).map(Self)
    }

    /// Starts a runtime with this number of threads.
    ///
    /// # Errors
    ///
    /// See [`new`](Self::new).
    pub fn with_threads(threads: usize) -> io::Result<Self> {
        Builder::new_multi_thread()
            .worker_threads(threads)
            .enable_all()
            .build()
            .map(Arc::new)
            .map(Self)
    }

    /// Returns a handle to the runtime.
    #[must_use]
    pub fn handle(&self) -> &Handle {
        self.0.handle()
    }

    /// Runs a future on the calling thread.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        wait_on(self.handle(), future)
    }

    /// Runs a future as a task.
    pub fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.0.spawn(Box::pin(future) as BoxFuture<'static, T>)
    }
}

/// Runs a future as a task of the current runtime.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(future) as BoxFuture<'static, T>)
}

/// Waits for a future in synchronous code that the runner calls, such as
/// [`Workload::checks`](bench::Workload::checks).
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    wait_on(&Handle::current(), future)
}

/// Waits in synchronous code for a future whose timers and tasks belong to `runtime`.
pub fn wait_on<T>(runtime: &Handle, future: impl Future<Output = T>) -> T {
    // The output goes into a variable, so that `block_on` has no type parameter and is compiled once.
    let future = pin!(future);
    let mut output = None;
    block_on(runtime, pin!(async { output = Some(future.await) }));
    output.unwrap_or_else(|| unreachable!("the future has completed"))
}

fn block_on(runtime: &Handle, future: Pin<&mut dyn Future<Output = ()>>) {
    // `block_in_place` allows this call on a thread of another runtime too.
    block_in_place(|| runtime.block_on(future));
}
