//! Runs the futures of an in-memory cache on the caller's thread, whether or not that belongs to a runtime.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
};

use tokio::time::Instant;

/// Polls `future` until it is ready. This needs no waker, because `future` waits only by blocking: in a load, or in
/// [`timeout_at`].
pub(super) fn run<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
    }
}

/// Blocks until `future` is ready. Returns `None` if [`now`] reaches `deadline` first.
pub(super) fn timeout_at<F: Future>(deadline: Instant, future: F) -> Option<F::Output> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    // The caller may be a task that has used up its budget, and it gets no new one while it blocks.
    let mut future = pin!(tokio::task::unconstrained(future));

    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        crate::sync::park_timeout(deadline.checked_duration_since(now())?);
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a blocked thread waits in real time, even if Tokio's clock is paused"
)]
pub(super) fn now() -> Instant {
    std::time::Instant::now().into()
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
