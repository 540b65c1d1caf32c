//! Waiting for tokens. The callers of one key form a *queue*, and take turns through a fair semaphore.
//!
//! A store may be a round trip away, so callers take turns only while tokens are scarce: see `take_from_store`.
//!
//! The queue is unrelated to the algorithm *leaky bucket as a queue*, which admits a request with a `delay` that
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
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::Result;
use bytemuck::TransparentWrapper;
use clock::Clock;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep, sleep_until, timeout_at},
};

use crate::{Decision, Direct, KeyedLimiter, Limit, Memory, RateLimiter, Request, Response, Store, Under};

/// How many requests the queue of one key may always have in flight. A store decides a key's requests one at a
/// time, so a whole burst at once could make them time out.
const MIN_IN_FLIGHT: usize = 32;
/// A fast quota gets enough requests in flight to reach its rate with this round trip.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(100);

impl<S: Store> RateLimiter<S> {
    /// Takes `cost` tokens from `key`, waiting for up to `max_wait`.
    ///
    /// Callers that wait for the same key on this limiter are served first come, first served, but calls that
    /// do not wait can overtake them. If it is already clear that the wait would exceed `max_wait`, the request
    /// is denied immediately. Otherwise, it is denied if it is still queued after `max_wait`. With
    /// `leaky-bucket-queue`, the call also sleeps for the request's delay.
    ///
    /// The order is not guaranteed while the key has plenty of tokens left. Calls are then sent to the store in
    /// parallel, up to 32 or as many as the quota allows in 100 ms, and the store may serve them in any order.
    ///
    /// Every call that reaches `max_wait` still sends one request immediately. So give a large batch of calls
    /// enough time to pass, or they can overload the store when they all give up.
    ///
    /// A [`KeyedLimiter`] whose keys are not bytes has [the same method](KeyedWait::wait).
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the cost is zero, [`Closed`](crate::ErrorKind::Closed) if
    /// the store is closed, or a connection error.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future while it waits, it leaves the queue without taking any tokens. However, if
    /// `leaky-bucket-queue` has already admitted the request, its place in the bucket is not freed.
    pub fn wait(
        &self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
        max_wait: Duration,
    ) -> impl Future<Output = Result<Decision>> + Send {
        self.under_own_limit().wait(key, cost, max_wait)
    }
}

impl<S: Store> Under<'_, S> {
    /// Takes `cost` tokens from `key`, waiting for up to `max_wait`.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::wait`].
    pub fn wait(
        self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
        max_wait: Duration,
    ) -> impl Future<Output = Result<Decision>> + Send {
        async move {
            let (key, limiter) = (key.as_ref(), self.limiter);
            let ask = |request| async move { Ok(limiter.shadowed(self.decide(key, request).await?)) };
            let waiter = Waiter::new(cost, max_wait, ask);

            let ticket = limiter
                .queues()
                .ticket(limiter.queues().id(key, self.limit), max_in_flight(self.limit));
            let response = waiter.take_from_store(&ticket.turns).await?;
            wait_out_delay(response, waiter.deadline, |taken_at| {
                self.refund(key, cost, taken_at)
            })
            .await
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
///
/// ```
/// use rate_limiter::{KeyedLimiter, RateLimiter};
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let limiter: KeyedLimiter<u64> = RateLimiter::keyed("10/s")?;
/// let decision = limiter.wait(&7_u64, 1, Duration::from_secs(1)).await?;
/// assert!(decision.is_allowed());
/// # Ok(())
/// # }
/// ```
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
    /// Takes `cost` tokens from `key`, waiting for up to `max_wait`. Ordering and cancel safety are the same
    /// as for [`RateLimiter::wait`].
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::try_acquire`].
    pub async fn wait<Q>(&self, key: &Q, cost: u32, max_wait: Duration) -> Result<Decision>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        KeyedWaitUnder(self.0.under_own_limit())
            .wait(key, cost, max_wait)
            .await
    }
}

/// Lets you call `wait` with a [`Plan`](crate::Plan) on a [`KeyedLimiter`] with any type of key. As with
/// [`KeyedWait`], you call `limiter.under(&plan).wait(..)` and never name this type.
///
/// ```
/// use rate_limiter::{KeyedLimiter, Plan, RateLimiter};
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let limiter: KeyedLimiter<u64> = RateLimiter::keyed("10/s")?;
/// let pro = Plan::counting("calls", "pro", "100/s".parse()?)?;
/// let decision = limiter.under(&pro).wait(&7_u64, 1, Duration::from_secs(1)).await?;
/// assert!(decision.is_allowed());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, TransparentWrapper)]
#[repr(transparent)]
pub struct KeyedWaitUnder<U>(U);

impl<K, C> Deref for Under<'_, Memory<K, Limit, C>> {
    type Target = KeyedWaitUnder<Self>;

    fn deref(&self) -> &Self::Target {
        KeyedWaitUnder::wrap_ref(self)
    }
}

impl<K, C: Clock> KeyedWaitUnder<Under<'_, Memory<K, Limit, C>>> {
    /// Takes `cost` tokens from `key`, waiting for up to `max_wait`.
    ///
    /// # Errors
    ///
    /// Same as [`KeyedWait::wait`].
    pub async fn wait<Q>(&self, key: &Q, cost: u32, max_wait: Duration) -> Result<Decision>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        let limiter = self.0.limiter;
        let (store, limit) = (limiter.store(), self.0.limit.in_memory());
        let ticket = limiter.queues().ticket(limiter.queues().id(key, self.0.limit), 1);

        let waiter = Waiter::new(cost, max_wait, |request| {
            let response = store.try_decide(key, limit, request);
            let response = response.inspect(|response| limiter.count_in_memory(response));
            ready(response.map(|response| limiter.shadowed(response)))
        });
        let response = waiter.take_in_turn(&ticket.turns.head, None).await?;

        let refund = |taken_at| ready(store.try_refund(key, limit, cost, taken_at));
        wait_out_delay(response, waiter.deadline, refund).await
    }
}

impl<C: Clock> Direct<C> {
    /// Takes `cost` tokens, waiting for up to `max_wait`. Ordering and cancel safety are the same as for
    /// [`RateLimiter::wait`].
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) when `cost` is zero.
    pub async fn wait(&self, cost: u32, max_wait: Duration) -> Result<Decision> {
        let waiter = Waiter::new(cost, max_wait, |request| ready(self.decide(request)));
        let response = waiter.take_in_turn(&self.turn, None).await?;

        let refund = |taken_at| {
            self.leave_queue(cost, taken_at);
            ready(Ok(()))
        };
        wait_out_delay(response, waiter.deadline, refund).await
    }
}

/// One call of `wait`.
struct Waiter<F> {
    cost: u32,
    max_wait: Duration,
    /// `None` if the time is beyond the range of the clock.
    deadline: Option<Instant>,
    /// Sends a request to the store.
    ask: F,
}

impl<F, Asked> Waiter<F>
where
    F: Fn(Request) -> Asked,
    Asked: Future<Output = Result<Response>>,
{
    fn new(cost: u32, max_wait: Duration, ask: F) -> Self {
        Self {
            cost,
            max_wait,
            deadline: Instant::now().checked_add(max_wait),
            ask,
        }
    }

    /// Takes the tokens from a store that may be slow to reply. If each caller held the turn during its round
    /// trip, a key would get only one grant per round trip, whatever its quota.
    async fn take_from_store(&self, turns: &Turns) -> Result<Response> {
        // A caller continues without these permits at its deadline, because slow replies to others are no
        // reason to deny it.
        let entered = self.acquire(&turns.entrance).await;
        let _in_flight = self.acquire(&turns.in_flight).await;

        if turns.claim_spare(self.cost) || entered.is_none() {
            drop(entered);
            return self.take_behind_head(turns).await;
        }

        // The next callers wait at the entrance until this reply shows how many of them may follow.
        let result = self.take_behind_head(turns).await;
        let spare = match result
            .as_ref()
            .map(|response| (response.decision, response.taken))
        {
            Ok((Decision::Allowed { remaining, .. }, 1..)) => remaining,
            Ok((Decision::Denied { retry_after }, _)) if retry_after <= self.max_wait => 0,
            // There is nothing to take turns for: the store is failing, no wait would be long enough, or
            // shadow mode lets everyone pass.
            _ => u64::MAX,
        };
        turns.spare.store(spare, Ordering::Relaxed);
        result
    }

    /// Asks the store immediately, unless an earlier caller is waiting for tokens. If this caller has to wait,
    /// it stays ahead of everyone who has not entered yet.
    async fn take_behind_head(&self, turns: &Turns) -> Result<Response> {
        let mut retry_at = None;
        if turns.head.available_permits() > 0 {
            let response = (self.ask)(Request::Take(self.cost)).await?;
            retry_at = self.retry_at(response.decision);
            if retry_at.is_none() {
                return Ok(response);
            }
        }

        turns.spare.store(0, Ordering::Relaxed);
        self.take_in_turn(&turns.head, retry_at).await
    }

    /// Waits for the `turn`, and holds it until the tokens are granted or the deadline is too close. `retry_at`
    /// comes from an earlier denial.
    async fn take_in_turn(&self, turn: &Semaphore, mut retry_at: Option<Instant>) -> Result<Response> {
        let Some(_turn) = self.acquire(turn).await else {
            return self.denial_after_timeout().await;
        };

        loop {
            if let Some(at) = retry_at {
                sleep_until(at).await;
            }

            let response = (self.ask)(Request::Take(self.cost)).await?;
            retry_at = self.retry_at(response.decision);
            if retry_at.is_none() {
                return Ok(response);
            }
        }
    }

    /// Returns `None` if the deadline comes first.
    async fn acquire<'a>(&self, turn: &'a Semaphore) -> Option<SemaphorePermit<'a>> {
        match self.deadline {
            Some(deadline) => timeout_at(deadline, turn.acquire()).await.ok()?.ok(),
            None => turn.acquire().await.ok(),
        }
    }

    /// When to ask again after `decision`. `None` unless it is a denial that is over by the deadline.
    fn retry_at(&self, decision: Decision) -> Option<Instant> {
        let at = Instant::now().checked_add(decision.retry_after()?)?;
        self.deadline.is_none_or(|deadline| at <= deadline).then_some(at)
    }

    /// Denies a request whose turn did not come in time. A peek finds out when to try again.
    async fn denial_after_timeout(&self) -> Result<Response> {
        let mut response = (self.ask)(Request::Peek(self.cost)).await?;

        // The tokens are there, but earlier callers come first. Suggest the time when the quota is full again.
        if let Decision::Allowed { reset_after, .. } = response.decision {
            response.decision = Decision::Denied {
                retry_after: reset_after,
            };
        }
        Ok(response)
    }
}

fn max_in_flight(limit: &Limit) -> usize {
    let per_round_trip = limit.parts().map(|part| {
        let quota = part.quota();
        (quota.tokens() as f64 * LONG_ROUND_TRIP.div_duration_f64(quota.period())) as usize
    });
    per_round_trip
        .fold(MIN_IN_FLIGHT, usize::max)
        .min(Semaphore::MAX_PERMITS)
}

/// Waits for the delay that a leaky bucket as a queue has given a request. If that would pass the deadline, it
/// calls `refund` with the time of the grant, and denies the request.
async fn wait_out_delay<Refunded: Future<Output = Result<()>>>(
    response: Response,
    deadline: Option<Instant>,
    refund: impl FnOnce(u64) -> Refunded,
) -> Result<Decision> {
    match response.decision {
        Decision::Allowed {
            delay,
            remaining,
            reset_after,
        } if !delay.is_zero() => {
            if !ends_in_time(delay, deadline) {
                refund(response.at).await?;
                return Ok(Decision::Denied { retry_after: delay });
            }

            sleep(delay).await;
            Ok(Decision::allowed(remaining, reset_after.saturating_sub(delay)))
        }
        decision => Ok(decision),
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
    turns: Arc<Turns>,
    /// The number of tickets. The count of the `Arc` cannot replace it: a dropped ticket releases its
    /// reference only after it has unlocked the map.
    tickets: usize,
}

/// The order of the callers of one key.
#[derive(Debug)]
struct Turns {
    /// Callers of a store wait here first, in the order of their arrival.
    entrance: Semaphore,
    /// Limits the callers that have passed the entrance.
    in_flight: Semaphore,
    /// Held by the caller that gets the next tokens.
    head: Semaphore,
    /// The tokens that the store had left after the last grant, minus those that callers have claimed since.
    spare: AtomicU64,
}

/// A position in the queue of a key. Dropping the last one removes the queue.
struct QueueTicket<'a> {
    queues: &'a WaitQueues,
    key: u64,
    turns: Arc<Turns>,
}

impl Turns {
    /// Returns whether an earlier caller has seen enough tokens for this `cost`, and deducts it if so.
    fn claim_spare(&self, cost: u32) -> bool {
        let claim = |tokens: u64| tokens.checked_sub(cost.into());
        self.spare
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim)
            .is_ok()
    }
}

impl WaitQueues {
    /// Identifies the queue of `key`. Plans that count different things have separate queues.
    fn id(&self, key: &(impl Hash + ?Sized), limit: &Limit) -> u64 {
        self.hasher.hash_one(key) ^ limit.name()
    }

    fn ticket(&self, key: u64, max_in_flight: usize) -> QueueTicket<'_> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(key).or_insert_with(|| Queue {
            turns: Arc::new(Turns {
                entrance: Semaphore::new(1),
                in_flight: Semaphore::new(max_in_flight),
                head: Semaphore::new(1),
                // Callers take turns only after a denial. Until then, `in_flight` alone protects the store.
                spare: AtomicU64::new(u64::MAX),
            }),
            tickets: 0,
        });
        queue.tickets += 1;

        QueueTicket {
            queues: self,
            key,
            turns: Arc::clone(&queue.turns),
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
    let first = queues.ticket(7, 1);
    let second = queues.ticket(7, 1);

    // The thread of the first ticket has unlocked the map, and still holds its reference.
    let reference = Arc::clone(&first.turns);
    drop(first);
    assert_eq!(queues.queues.lock().len(), 1);

    drop(second);
    drop(reference);
    assert!(queues.queues.lock().is_empty());
}
