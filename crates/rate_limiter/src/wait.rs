//! Waiting for tokens. The callers of one key form a *queue*, and take turns through a fair semaphore.
//!
//! That is unrelated to the algorithm *leaky bucket as a queue*, which admits a request with a `delay` that
//! the caller has to wait out.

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

            // While this call holds the turn, the later callers of the key wait. `None` after a timeout.
            let turn = match deadline {
                Some(deadline) => timeout_at(deadline, ticket.turn.acquire()).await.ok(),
                None => Some(ticket.turn.acquire().await),
            };

            if turn.is_none() {
                return self.deny_after_timeout(key, cost).await;
            }

            loop {
                let response = self.decide(key, Request::Take(cost)).await?;
                // In shadow mode, a denial is only counted, and becomes a grant.
                match self.apply_shadow(response.decision) {
                    Decision::Denied { retry_after } if ends_in_time(retry_after, deadline) => {
                        sleep(retry_after).await;
                    }
                    Decision::Allowed {
                        delay,
                        remaining,
                        reset_after,
                    } if !delay.is_zero() => {
                        if !ends_in_time(delay, deadline) {
                            // A leaky bucket as a queue has admitted the request, but for too late a time.
                            self.store().refund(key, self.limit(), cost, response.at).await?;
                            return Ok(Decision::Denied { retry_after: delay });
                        }

                        // Give up the turn, so that the next callers of the key get their decisions during
                        // this delay.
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

    /// The denial of a request whose turn did not come in time. A peek finds out when to try again.
    async fn deny_after_timeout(&self, key: &[u8], cost: u32) -> Result<Decision> {
        Ok(match self.peek(key, cost).await? {
            // The tokens are there, but earlier callers come first. Suggest the time when the quota is full
            // again.
            Decision::Allowed { reset_after, .. } => Decision::Denied {
                retry_after: reset_after,
            },
            refusal => refusal,
        })
    }
}

/// Whether a `wait` that begins now is over by the deadline, if there is one.
fn ends_in_time(wait: Duration, deadline: Option<Instant>) -> bool {
    let Some(deadline) = deadline else { return true };
    Instant::now()
        .checked_add(wait)
        .is_some_and(|end| end <= deadline)
}

/// A queue for each key with waiting requests: first come, first served.
#[derive(Debug, Default)]
pub(crate) struct WaitQueues(Mutex<HashMap<Vec<u8>, Queue>>);

#[derive(Debug)]
struct Queue {
    /// Has one permit, which the request at the head of the queue holds.
    turn: Arc<Semaphore>,
    /// The number of tickets. The count of the `Arc` cannot replace it: a dropped ticket releases its
    /// reference only after it has unlocked the map.
    tickets: usize,
}

/// A position in the queue of a key. Dropping the last one removes the queue.
struct QueueTicket<'a> {
    queues: &'a WaitQueues,
    key: &'a [u8],
    turn: Arc<Semaphore>,
}

impl WaitQueues {
    fn ticket<'a>(&'a self, key: &'a [u8]) -> QueueTicket<'a> {
        let mut queues = self.0.lock();
        let queue = match queues.get_mut(key) {
            Some(queue) => queue,
            None => queues.entry(key.to_vec()).or_insert_with(|| Queue {
                turn: Arc::new(Semaphore::new(1)),
                tickets: 0,
            }),
        };
        queue.tickets += 1;

        QueueTicket {
            queues: self,
            key,
            turn: Arc::clone(&queue.turn),
        }
    }
}

impl Drop for QueueTicket<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        let Some(queue) = queues.get_mut(self.key) else {
            return;
        };

        queue.tickets -= 1;
        if queue.tickets == 0 {
            queues.remove(self.key);
        }
    }
}

#[test]
fn two_tickets_that_are_dropped_at_once_remove_their_queue() {
    let queues = WaitQueues::default();
    let first = queues.ticket(b"key");
    let second = queues.ticket(b"key");

    // The thread of the first ticket has unlocked the map, and still holds its reference.
    let reference = Arc::clone(&first.turn);
    drop(first);
    assert_eq!(queues.0.lock().len(), 1);

    drop(second);
    drop(reference);
    assert!(queues.0.lock().is_empty());
}
