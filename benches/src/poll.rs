//! Runs the futures of calls in memory without a runtime.

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
};

/// Polls `future` until it is ready, which may take the help of another thread.
///
/// It is always inlined, so that every subject is called in the same way. A call that copies the future can double
/// the time of a hit.
#[inline(always)]
pub fn finish<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => return output,
            Poll::Pending => std::thread::yield_now(),
        }
    }
}
