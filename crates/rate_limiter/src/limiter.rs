// Not `async fn`, because of stores that are chosen at run time: the signature has to state that the future
// is `Send`. The compiler cannot infer this where the future is spawned, as it no longer knows the lifetimes
// behind an `Arc<dyn DynStore>`.
#![expect(clippy::manual_async_fn, reason = "see above")]

use std::{
    borrow::Borrow,
    hash::Hash,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use backends::Result;
use clock::{Clock, PreciseClock};

use crate::{
    Answer, Ask, AskMany, Capability, Decision, Limit, Memory, Store,
    memory::BACKEND,
    telemetry::{self, Decisions},
};

/// Decides for each key whether a request may go ahead.
///
/// In memory, the methods without `await` take some tens of nanoseconds:
///
/// ```
/// use rate_limiter::{Decision, Limit, Memory, Quota, RateLimiter};
///
/// let limit = Limit::token_bucket(Quota::per_second(10)?.with_burst(2)?)?;
/// let limiter = RateLimiter::<Memory<String>>::in_memory(limit);
/// assert!(limiter.try_allow("alice")?);
/// assert!(limiter.try_allow("alice")?);
/// match limiter.try_acquire("alice", 1)? {
///     Decision::Denied { retry_after } => assert!(retry_after <= std::time::Duration::from_millis(100)),
///     other => panic!("{other:?}"),
/// }
/// assert!(limiter.try_allow("bob")?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct RateLimiter<S = Memory> {
    store: S,
    limit: Limit,
    shadow: Option<Shadow>,
    decisions: Decisions,
    #[cfg(feature = "wait")]
    queues: crate::wait::WaitQueues,
}

/// Counts requests that would have been denied.
#[derive(Debug, Default)]
struct Shadow {
    denied: AtomicU64,
}

impl<S> RateLimiter<S> {
    /// Enforces `limit` on each key of `store`. Several limiters may share a store: each limit has its own
    /// state, unless two have the same [name](Limit::named), or are equal and unnamed.
    pub fn new(store: S, limit: Limit) -> Self {
        Self {
            store,
            limit: limit.or_named_as(None),
            shadow: None,
            decisions: Decisions::default(),
            #[cfg(feature = "wait")]
            queues: crate::wait::WaitQueues::default(),
        }
    }

    /// Enables shadow mode: every request is allowed, and [`shadow_denied`](RateLimiter::shadow_denied)
    /// counts those that would have been denied. Use it to test a quota on real traffic.
    #[must_use]
    pub fn shadow(self) -> Self {
        Self {
            shadow: Some(Shadow::default()),
            ..self
        }
    }

    /// How many requests a limiter in shadow mode would have denied.
    pub fn shadow_denied(&self) -> u64 {
        self.shadow
            .as_ref()
            .map_or(0, |shadow| shadow.denied.load(Ordering::Relaxed))
    }

    /// Replaces the limit. Keys keep their state, as those of a [named](Limit::named) limit do.
    ///
    /// If several threads share the limiter, keep it behind a lock or swap an `Arc`.
    pub fn set_limit(&mut self, limit: Limit) {
        self.limit = limit.replacing(&self.limit);
        self.decisions = Decisions::default();
    }

    #[cfg(feature = "wait")]
    pub(crate) const fn queues(&self) -> &crate::wait::WaitQueues {
        &self.queues
    }

    #[inline]
    pub(crate) fn overlook(&self, decision: Decision) -> Decision {
        match &self.shadow {
            Some(shadow) if !decision.is_allowed() => {
                shadow.denied.fetch_add(1, Ordering::Relaxed);
                Decision::allowed(0, Duration::ZERO)
            }
            _ => decision,
        }
    }

    /// The limit that applies to each key.
    pub const fn limit(&self) -> &Limit {
        &self.limit
    }

    /// The store of the state.
    pub const fn store(&self) -> &S {
        &self.store
    }
}

impl<S: Store> RateLimiter<S> {
    /// Whether a request of cost 1 may go ahead now. A request that a leaky bucket as a queue would delay is
    /// denied and leaves the queue. To wait instead, use `wait`, or [`acquire`](RateLimiter::acquire), which
    /// returns the delay.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::ask`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have taken its token.
    pub fn allow(&self, key: impl AsRef<[u8]> + Send) -> impl Future<Output = Result<bool>> + Send {
        async move {
            let key = key.as_ref();
            let answer = self.ask(key, Ask::Take(1)).await?;
            if answer.decision.delay().is_zero() {
                return Ok(self.overlook(answer.decision).is_allowed());
            }

            // The request has entered the queue, and has to leave it again.
            self.store.refund(key, &self.limit, 1, answer.at).await?;

            Ok(self
                .overlook(Decision::Denied {
                    retry_after: answer.decision.delay(),
                })
                .is_allowed())
        }
    }

    /// Takes `cost` tokens from `key`, or nothing.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::ask`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have taken its cost, never part of it.
    pub fn acquire(
        &self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
    ) -> impl Future<Output = Result<Decision>> + Send {
        async move { Ok(self.overlook(self.ask(key.as_ref(), Ask::Take(cost)).await?.decision)) }
    }

    /// Takes as many tokens from `key` as are available, at most `most`. [`Answer::taken`] tells how many.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::ask`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have taken tokens.
    pub fn acquire_up_to(
        &self,
        key: impl AsRef<[u8]> + Send,
        most: u32,
    ) -> impl Future<Output = Result<Answer>> + Send {
        async move { self.ask(key.as_ref(), Ask::TakeUpTo(most)).await }
    }

    /// The answer that [`acquire`](RateLimiter::acquire) would give, without taking anything. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::ask`].
    pub fn peek(
        &self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
    ) -> impl Future<Output = Result<Decision>> + Send {
        async move { Ok(self.ask(key.as_ref(), Ask::Peek(cost)).await?.decision) }
    }

    /// Gives back `cost` tokens of `key` that were taken at [`Answer::at`].
    ///
    /// # Errors
    ///
    /// The errors of [`Store::refund`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call has given back all or nothing.
    pub fn refund(
        &self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
        taken_at: u64,
    ) -> impl Future<Output = Result<()>> + Send {
        async move { self.store.refund(key.as_ref(), &self.limit, cost, taken_at).await }
    }

    pub(crate) async fn ask(&self, key: &[u8], ask: Ask) -> Result<Answer> {
        let backend = self.store.capability().backend;
        let result = telemetry::observe(backend, self.store.ask(key, &self.limit, ask)).await;
        self.decisions.answered(backend, &self.limit, &result);
        result
    }

    /// The same as [`acquire`](Self::acquire) under another limit.
    #[cfg(feature = "tower")]
    pub(crate) async fn acquire_under(&self, key: &[u8], limit: &Limit, cost: u32) -> Result<Decision> {
        let backend = self.store.capability().backend;
        let result = telemetry::observe(backend, self.store.ask(key, limit, Ask::Take(cost))).await;
        self.decisions.answered(backend, &self.limit, &result);
        Ok(self.overlook(result?.decision))
    }

    /// Properties that differ between backends.
    pub fn capability(&self) -> Capability {
        self.store.capability()
    }

    /// Checks whether the backend can serve requests. Cancel safe.
    ///
    /// # Errors
    ///
    /// If it cannot serve requests now.
    pub fn health(&self) -> impl Future<Output = Result<()>> + Send {
        async move { self.store.health().await }
    }

    /// Closes the store: later calls return `Closed`. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of [`Store::close`].
    pub fn close(&self) -> impl Future<Output = Result<()>> + Send {
        async move { self.store.close().await }
    }
}

impl<S: AskMany> RateLimiter<S> {
    /// Takes `cost` tokens from each of `keys`, or nothing from it. Returns one decision per key, in their
    /// order. As many requests as possible share a round trip.
    ///
    /// # Errors
    ///
    /// For each key, the errors of [`Store::ask`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have taken the cost from any of the keys.
    pub fn acquire_many<K: AsRef<[u8]> + Sync>(
        &self,
        keys: &[K],
        cost: u32,
    ) -> impl Future<Output = Vec<Result<Decision>>> + Send {
        async move {
            let asks: Vec<_> = keys.iter().map(|key| (key.as_ref(), Ask::Take(cost))).collect();
            let answers = self.store.ask_many(&self.limit, &asks).await;
            let backend = self.store.capability().backend;

            let decide = |answer| {
                self.decisions.answered(backend, &self.limit, &answer);
                Ok(self.overlook(answer?.decision))
            };
            answers.into_iter().map(decide).collect()
        }
    }
}

impl<K> RateLimiter<Memory<K, Limit, PreciseClock>> {
    /// Enforces `limit` in the memory of this process, with the defaults of [`Memory::builder`].
    #[must_use]
    pub fn in_memory(limit: Limit) -> Self {
        Self::new(Memory::default(), limit)
    }
}

impl<K, C: Clock> RateLimiter<Memory<K, Limit, C>> {
    /// Whether a request of cost 1 may go ahead, without `await`. Under a leaky bucket as a queue it may have
    /// to wait first, and has entered the queue: [`try_acquire`](Self::try_acquire) returns the delay, and
    /// [`allow`](Self::allow) denies instead.
    ///
    /// # Errors
    ///
    /// `Closed` after the store was closed.
    #[inline]
    pub fn try_allow<Q>(&self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        let allowed = self.store.try_allow(key, &self.limit)?;
        let decision = if allowed {
            Decision::allowed(0, Duration::ZERO)
        } else {
            Decision::Denied {
                retry_after: Duration::ZERO,
            }
        };

        self.decisions.count(BACKEND, &self.limit, decision);
        Ok(self.overlook(decision).is_allowed())
    }

    /// Takes `cost` tokens from `key`, or nothing, without `await`.
    ///
    /// # Errors
    ///
    /// The errors of [`Memory::try_acquire`].
    #[inline]
    pub fn try_acquire<Q>(&self, key: &Q, cost: u32) -> Result<Decision>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        self.try_acquire_under(key, &self.limit, cost)
    }

    /// The same under any limit.
    #[inline(always)]
    pub(crate) fn try_acquire_under<Q>(&self, key: &Q, limit: &Limit, cost: u32) -> Result<Decision>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        let decision = self.store.try_acquire(key, limit, cost)?;
        self.decisions.count(BACKEND, &self.limit, decision);
        Ok(self.overlook(decision))
    }
}
