//! Waiting for tokens. The callers of one key take turns through a semaphore, which is fair.

#![expect(
    clippy::manual_async_fn,
    reason = "the signature has to state that the future is `Send`"
)]

use std::{collections::HashMap, sync::Arc, time::Duration};

use backends::Result;
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout_at},
};

use crate::{Decision, RateLimiter, Request, Store};

/// A queue for each key with waiting requests: first come, first served.
#[derive(Debug, Default)]
pub(crate) struct WaitQueues(Mutex<HashMap<Vec<u8>, Arc<Semaphore>>>);

/// A position in the queue of a key. Dropping the last one removes the queue.
struct QueueTicket<'a> {
    queues: &'a WaitQueues,
    key: &'a [u8],
    queue: Arc<Semaphore>,
}

impl WaitQueues {
    fn ticket<'a>(&'a self, key: &'a [u8]) -> QueueTicket<'a> {
        let mut queues = self.0.lock();
        let queue = match queues.get(key) {
            Some(queue) => Arc::clone(queue),
            None => Arc::clone(
                queues
                    .entry(key.to_vec())
                    .or_insert_with(|| Arc::new(Semaphore::new(1))),
            ),
        };

        QueueTicket {
            queues: self,
            key,
            queue,
        }
    }
}

impl Drop for QueueTicket<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        // The two references are the map's and this one, so there are no other waiters, and none can come
        // while the map is locked.
        if Arc::strong_count(&self.queue) == 2 {
            queues.remove(self.key);
        }
    }
}

impl<S: Store> RateLimiter<S> {
    /// Takes `cost` tokens from `key`, waiting for up to `max_wait`.
    ///
    /// Waiting requests for the same key are served in order within this limiter. Requests that do not wait
    /// may come in between. If the wait would foreseeably exceed `max_wait`, the request is denied at once;
    /// if the queue turns out to be too long, it is denied after that time. Under a leaky bucket as a queue,
    /// the call returns when the request may go ahead.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a cost of zero, [`Closed`](crate::ErrorKind::Closed) after
    /// the store was closed, and the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// A future that is dropped while it waits leaves the queue and has taken nothing. If a leaky bucket as a
    /// queue has admitted the request already, its position stays taken.
    pub fn wait(
        &self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
        max_wait: Duration,
    ) -> impl Future<Output = Result<Decision>> + Send {
        async move {
            let key = key.as_ref();
            let ticket = self.queues().ticket(key);

            // `None` if the time is beyond the range of the clock.
            let deadline = Instant::now().checked_add(max_wait);
            let is_in_time = |wait: Duration| match (Instant::now().checked_add(wait), deadline) {
                (Some(end), Some(deadline)) => end <= deadline,
                (None, Some(_)) => false,
                (_, None) => true,
            };

            let turn = match deadline {
                Some(deadline) => timeout_at(deadline, ticket.queue.acquire()).await.ok(),
                None => Some(ticket.queue.acquire().await),
            };

            if turn.is_none() {
                // The turn did not come in time. A peek finds out when to try again.
                return Ok(match self.peek(key, cost).await? {
                    Decision::Allowed { reset_after, .. } => Decision::Denied {
                        retry_after: reset_after,
                    },
                    refusal => refusal,
                });
            }

            loop {
                let response = self.decide(key, Request::Take(cost)).await?;
                match self.apply_shadow(response.decision) {
                    Decision::Denied { retry_after } if is_in_time(retry_after) => sleep(retry_after).await,
                    Decision::Allowed {
                        delay,
                        remaining,
                        reset_after,
                    } if !delay.is_zero() => {
                        if !is_in_time(delay) {
                            self.store().refund(key, self.limit(), cost, response.at).await?;
                            return Ok(Decision::Denied { retry_after: delay });
                        }

                        // The next requests in the queue can get their delay meanwhile.
                        drop(turn);
                        sleep(delay).await;
                        let reset_after = reset_after.saturating_sub(delay);

                        return Ok(Decision::Allowed {
                            delay: Duration::ZERO,
                            remaining,
                            reset_after,
                        });
                    }
                    decision => return Ok(decision),
                }
            }
        }
    }
}
