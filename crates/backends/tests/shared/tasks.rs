//! Moves a future from one task to another. The tests of the patterns include this file.

use std::{
    future::pending,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Wake, Waker},
    time::Duration,
};

use tokio::time::timeout;

/// Lets `future` wait in one task and then in another, and asserts that `event` wakes the second one. Needs a
/// paused clock.
pub(crate) async fn assert_wakes_after_move(mut future: Pin<&mut impl Future>, event: impl Future) {
    let second = Arc::new(Task::default());
    Arc::new(Task::default()).run(future.as_mut()).await;
    second.run(future).await;

    event.await;
    pass(Duration::from_millis(1)).await;
    assert!(
        second.is_woken.load(Relaxed),
        "the task that polled last was not woken"
    );
}

/// Lets time pass on a paused clock, which happens only once all tasks wait.
pub(crate) async fn pass(time: Duration) {
    let _ = timeout(time, pending::<()>()).await;
}

#[derive(Default)]
struct Task {
    is_woken: AtomicBool,
}

impl Task {
    /// Polls `future` until it waits for the test, and no longer for itself or other tasks.
    async fn run(self: &Arc<Self>, mut future: Pin<&mut impl Future>) {
        let waker = Waker::from(Arc::clone(self));
        loop {
            let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
            assert!(poll.is_pending(), "the future does not wait");

            pass(Duration::from_millis(1)).await;
            if !self.is_woken.swap(false, Relaxed) {
                return;
            }
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Relaxed);
    }
}
