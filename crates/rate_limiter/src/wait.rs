//! Waiting for tokens. The callers of one key form a *queue*, and take turns through a fair semaphore.
//!
//! That is unrelated to the algorithm *leaky bucket as a queue*, which admits a request with a `delay` that
//! the caller has to wait out.

#![expect(
    clippy::manual_async_fn,
    reason = "the signature has to state that the future is `Send`"
)]

use std::{
    borrow::Borrow,
    collections::HashMap,
    future::ready,
    hash::{BuildHasher as _, Hash, RandomState},
    ops::Deref,
    sync::Arc,
    time::Duration,
};

use backends::Result;
use bytemuck::TransparentWrapper;
use clock::Clock;
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout_at},
};

use crate::{Decision, Direct, KeyedLimiter, RateLimiter, Request, Response, Store};

impl<S: Store> RateLimiter<S> {
    /// Takes `cost` tokens from `key`, waiting for up to `max_wait`.
    ///
    /// Waiting requests for the same key are served in order within this limiter. Requests that do not wait
    /// may come in between. If the wait would foreseeably exceed `max_wait`, the request is denied at once;
    /// if the queue turns out to be too long, it is denied after that time. Under a leaky bucket as a queue,
    /// the call returns when the request may go ahead.
    ///
    /// A [`KeyedLimiter`] whose keys are not bytes has [the same method](KeyedWait::wait).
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
            let ask = |request| async move { Ok(self.shadowed(self.decide(key, request).await?)) };
            let refund = |taken_at| self.store().refund(key, self.limit(), cost, taken_at);
            wait_in_turn(&ticket.turn, cost, max_wait, ask, refund).await
        }
    }
}

impl<S> RateLimiter<S> {
    /// In shadow mode, a denial is only counted, and becomes a grant.
    fn shadowed(&self, response: Response) -> Response {
        Response {
            decision: self.apply_shadow(response.decision),
            ..response
        }
    }
}

/// Provides `wait` for a [`KeyedLimiter`] with any type of key. The limiter dereferences to it, so you call
/// `limiter.wait(..)` and never name this type.
// A second `wait` on `RateLimiter` itself would be ambiguous in programs that leave the type of the key to
// inference. Methods behind `Deref` are tried only if the first one does not apply.
#[derive(Debug, TransparentWrapper)]
#[repr(transparent)]
#[transparent(KeyedLimiter<K, C>)]
pub struct KeyedWait<K, C>(KeyedLimiter<K, C>);

impl<K, C> Deref for KeyedLimiter<K, C> {
    type Target = KeyedWait<K, C>;

    fn deref(&self) -> &Self::Target {
        KeyedWait::wrap_ref(self)
    }
}

impl<K, C: Clock> KeyedWait<K, C> {
    /// Takes `cost` tokens from `key`, waiting for up to `max_wait`. The order of callers and the cancel safety
    /// are those of [`RateLimiter::wait`].
    ///
    /// # Errors
    ///
    /// Those of [`RateLimiter::try_acquire`].
    pub async fn wait<Q>(&self, key: &Q, cost: u32, max_wait: Duration) -> Result<Decision>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        let (limiter, store, limit) = (&self.0, self.0.store(), self.0.limit());
        let ticket = limiter.queues().ticket(key);

        let ask = |request| {
            let response = store.try_decide(key, limit, request);
            let response = response.inspect(|response| limiter.count_in_memory(response));
            ready(response.map(|response| limiter.shadowed(response)))
        };
        let refund = |taken_at| ready(store.try_refund(key, limit, cost, taken_at));
        wait_in_turn(&ticket.turn, cost, max_wait, ask, refund).await
    }
}

impl<C: Clock> Direct<C> {
    /// Takes `cost` tokens, waiting for up to `max_wait`. The order of callers and the cancel safety are those
    /// of [`RateLimiter::wait`].
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) when `cost` is zero.
    pub async fn wait(&self, cost: u32, max_wait: Duration) -> Result<Decision> {
        let ask = |request| ready(self.decide(request));
        let refund = |taken_at| {
            self.leave_queue(cost, taken_at);
            ready(Ok(()))
        };
        wait_in_turn(&self.turn, cost, max_wait, ask, refund).await
    }
}

/// Waits for the `turn`, and then for the tokens. `refund` gives back those that were taken at a time.
async fn wait_in_turn<Asked, Refunded>(
    turn: &Semaphore,
    cost: u32,
    max_wait: Duration,
    ask: impl Fn(Request) -> Asked,
    refund: impl FnOnce(u64) -> Refunded,
) -> Result<Decision>
where
    Asked: Future<Output = Result<Response>>,
    Refunded: Future<Output = Result<()>>,
{
    // `None` if the time is beyond the range of the clock.
    let deadline = Instant::now().checked_add(max_wait);

    // While this call holds the turn, the later callers of the key wait. `None` after a timeout.
    let turn = match deadline {
        Some(deadline) => timeout_at(deadline, turn.acquire()).await.ok(),
        None => Some(turn.acquire().await),
    };

    if turn.is_none() {
        return Ok(denial_after_timeout(ask(Request::Peek(cost)).await?.decision));
    }

    loop {
        let response = ask(Request::Take(cost)).await?;
        match response.decision {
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
                    refund(response.at).await?;
                    return Ok(Decision::Denied { retry_after: delay });
                }

                // Give up the turn, so that the next callers of the key get their decisions during
                // this delay.
                drop(turn);
                sleep(delay).await;
                return Ok(Decision::allowed(remaining, reset_after.saturating_sub(delay)));
            }
            decision => return Ok(decision),
        }
    }
}

/// The denial of a request whose turn did not come in time. A `peek` has found out when to try again.
const fn denial_after_timeout(peek: Decision) -> Decision {
    match peek {
        // The tokens are there, but earlier callers come first. Suggest the time when the quota is full
        // again.
        Decision::Allowed { reset_after, .. } => Decision::Denied {
            retry_after: reset_after,
        },
        refusal => refusal,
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
pub(crate) struct WaitQueues {
    /// By the hash of the key. Two keys with the same hash only share their turns.
    queues: Mutex<HashMap<u64, Queue>>,
    hasher: RandomState,
}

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
    key: u64,
    turn: Arc<Semaphore>,
}

impl WaitQueues {
    fn ticket(&self, key: &(impl Hash + ?Sized)) -> QueueTicket<'_> {
        let key = self.hasher.hash_one(key);
        let mut queues = self.queues.lock();
        let queue = queues.entry(key).or_insert_with(|| Queue {
            turn: Arc::new(Semaphore::new(1)),
            tickets: 0,
        });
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
        let mut queues = self.queues.queues.lock();
        let Some(queue) = queues.get_mut(&self.key) else {
            return;
        };

        queue.tickets -= 1;
        if queue.tickets == 0 {
            queues.remove(&self.key);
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
    assert_eq!(queues.queues.lock().len(), 1);

    drop(second);
    drop(reference);
    assert!(queues.queues.lock().is_empty());
}
