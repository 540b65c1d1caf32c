//! Tries the addresses of a server so that a silent one does not hide the next.
//!
//! Attempts start in order, each after a short delay, and earlier ones continue meanwhile. This is the scheme
//! of RFC 8305. Starting all at once would load every server, and ignore their order. One after the other,
//! each silent address would cost a whole timeout.

use std::{
    collections::VecDeque,
    future::poll_fn,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::timeout;

use crate::BoxFuture;

/// Attempts that overlap. Dropping this cancels those that have not ended.
pub(crate) struct Staggered<'a, T> {
    waiting: VecDeque<BoxFuture<'a, T>>,
    running: Vec<BoxFuture<'a, T>>,
    delay: Duration,
}

impl<'a, T> Staggered<'a, T> {
    /// An attempt has a head start of `delay` before the next one.
    pub(crate) fn new(delay: Duration) -> Self {
        Self {
            waiting: VecDeque::new(),
            running: Vec::new(),
            delay,
        }
    }

    /// Adds an attempt after the others, without starting it.
    pub(crate) fn push(&mut self, attempt: impl Future<Output = T> + Send + 'a) {
        self.waiting.push_back(Box::pin(attempt));
    }

    /// The result of the next attempt that ends; `None` after the last.
    ///
    /// Each call starts an attempt at once, since the caller has rejected the previous result.
    pub(crate) async fn next(&mut self) -> Option<T> {
        loop {
            self.running.extend(self.waiting.pop_front());
            if self.running.is_empty() {
                return None;
            }

            if let Ok(result) = timeout(self.delay, poll_fn(|context| self.poll_running(context))).await {
                return Some(result);
            }
        }
    }

    fn poll_running(&mut self, context: &mut Context<'_>) -> Poll<T> {
        for index in 0..self.running.len() {
            if let Poll::Ready(result) = self.running[index].as_mut().poll(context) {
                drop(self.running.remove(index));
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    }
}

impl<T> Staggered<'_, Option<T>> {
    /// The first value that an attempt returns. The other attempts are cancelled then.
    pub(crate) async fn first_success(mut self) -> Option<T> {
        loop {
            if let Some(value) = self.next().await? {
                return Some(value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep_until};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_attempt_starts_after_the_delay_or_after_a_rejected_result() {
        let start = Instant::now();
        let mut attempts = Staggered::new(Duration::from_millis(100));
        for (name, millis) in [("slow", 1_000), ("refused", 10), ("healthy", 20)] {
            attempts.push(async move {
                sleep_until(Instant::now() + Duration::from_millis(millis)).await;
                name
            });
        }

        for (name, millis) in [("refused", 110), ("healthy", 130), ("slow", 1_000)] {
            assert_eq!(attempts.next().await, Some(name));
            assert_eq!(start.elapsed().as_millis(), millis);
        }
        assert_eq!(attempts.next().await, None);
    }
}
