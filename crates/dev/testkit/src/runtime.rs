//! Runtimes for test functions, and a paused clock, so that a deliberate timeout takes no time.

use std::pin::Pin;

use tokio::{runtime::Builder, task::block_in_place, time};

/// Tokio's `block_on` is a lot of generic code. With boxed futures, a test program compiles it once for each
/// type of output, instead of once for each test.
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Runs `future` on a new runtime with one thread, as `#[tokio::test]` does. The caller may be in a runtime
/// with several threads.
///
/// # Panics
///
/// Panics if no runtime can be started.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    run_in_place(Box::pin(future))
}

/// Runs `future` on a new runtime with this many worker threads.
///
/// # Panics
///
/// Panics if no runtime can be started.
pub fn block_on_threads<T>(workers: usize, future: impl Future<Output = T>) -> T {
    run(
        Builder::new_multi_thread().worker_threads(workers),
        Box::pin(future),
    )
}

/// Runs `future` on a new runtime with a worker thread for each core, as `#[tokio::main]` does.
///
/// # Panics
///
/// Panics if no runtime can be started.
pub fn block_on_cores<T>(future: impl Future<Output = T>) -> T {
    run(&mut Builder::new_multi_thread(), Box::pin(future))
}

/// Awaits a call that no server will respond to, on a paused clock: its timeout ends as soon as the request
/// is sent. A connection can therefore have a timeout that its other calls never reach, also on a busy
/// machine.
///
/// The server may not have received the request yet when this returns.
///
/// # Panics
///
/// Panics in a runtime with several threads; use [`block_on`].
pub async fn fast_forward<T>(call: impl Future<Output = T>) -> T {
    time::pause();
    let outcome = call.await;
    time::resume();
    outcome
}

fn run_in_place<T>(future: Boxed<'_, T>) -> T {
    block_in_place(|| run(&mut Builder::new_current_thread(), future))
}

fn run<T>(builder: &mut Builder, future: Boxed<'_, T>) -> T {
    builder.enable_all().build().expect("a runtime").block_on(future)
}
