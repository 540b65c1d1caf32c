//! Reservations on any store. Feature `tokio`.

#![expect(
    clippy::manual_async_fn,
    reason = "the signature has to state that the future is `Send`"
)]

use std::{fmt, mem};

use backends::Error;
use tokio::runtime::Handle;

use crate::{Limit, RateLimiter, Refusal, Request, Store, Under};

/// A guard for tokens that you have reserved in any store. Use it for work whose cost is known only once it has
/// finished.
///
/// Reserve the most that the work can cost, do the work, and commit what it used:
///
/// ```
/// # use rate_limiter::{Backend, RateLimiter};
/// # async fn call_model() -> std::io::Result<u32> { Ok(120) }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let limiter = RateLimiter::open(&Backend::open("memory:").await?, "tokens", "1000/month").await?;
/// let reservation = limiter.reserve("ann", 500).await?;
/// let used = call_model().await?;
/// reservation.commit_part(used).await?;
/// # assert_eq!(limiter.remaining("ann").await?.tokens, 880);
/// # Ok(())
/// # }
/// ```
///
/// Use a window algorithm for work that takes time. A token bucket refunds only the tokens that have not refilled
/// since the reservation, so overlapping slow calls can be denied far below the quota.
///
/// If you drop the reservation, for example because the work has failed, a background task refunds its unspent
/// tokens. They stay taken if that refund fails, if there is no Tokio runtime, or if the process exits first.
/// To wait for the refund, call `commit_part(0)`.
///
/// The reservation does not borrow the limiter, so you can move it into a task or a streaming response. A
/// client can hang up at any time, so [`spend`](Self::spend) the tokens as you send them:
///
/// ```
/// # use rate_limiter::{AsyncReservation, Store};
/// # async fn send(_: &str) -> std::io::Result<()> { Ok(()) }
/// async fn stream<S: Store + Clone>(mut reservation: AsyncReservation<S>, words: &[&str]) -> std::io::Result<()> {
///     for word in words {
///         reservation.spend(1);
///         send(word).await?;
///     }
///     Ok(()) // however this function ends, only the unspent tokens are refunded
/// }
/// ```
#[must_use = "the tokens are given back when this is dropped"]
pub struct AsyncReservation<S: Store + Clone> {
    store: S,
    /// The limit under which the store keeps the state.
    limit: Limit,
    key: Vec<u8>,
    /// When the tokens were taken, in microseconds. A refund needs it.
    at: u64,
    cost: u32,
    /// The tokens that a drop gives back.
    unspent: u32,
}

impl<S: Store + Clone> AsyncReservation<S> {
    /// Marks `tokens` more of the reserved tokens as used, so that they are not refunded even if the reservation
    /// is dropped. It does not call the store, and never charges more than you reserved.
    pub const fn spend(&mut self, tokens: u32) {
        self.unspent = self.unspent.saturating_sub(tokens);
    }

    /// Keeps all the reserved tokens, without calling the store.
    pub fn commit(mut self) {
        self.unspent = 0;
    }

    /// Keeps `used` tokens, and refunds the rest. It never charges more than you reserved.
    ///
    /// `used` is the total, including what you have [spent](Self::spend). Spent tokens are never refunded.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::refund`]. The unused tokens may stay taken in that case.
    ///
    /// # Cancel safety
    ///
    /// The used tokens always stay taken. If you drop the future, it has refunded either all of the unused
    /// tokens or none.
    pub fn commit_part(mut self, used: u32) -> impl Future<Output = Result<(), Error>> + Send {
        // This is outside the future, so that dropping it before the first poll keeps the used tokens.
        self.unspent = self.unspent.min(self.cost.saturating_sub(used));

        async move {
            // The refund may reach the store even if this future is dropped, so `drop` must not send it again.
            match mem::take(&mut self.unspent) {
                0 => Ok(()),
                unused => self.store.refund(&self.key, &self.limit, unused, self.at).await,
            }
        }
    }

    /// Returns the number of tokens that were taken. This is zero if the request was allowed only because the
    /// limiter is in [shadow mode](crate::RateLimiter::shadow).
    #[must_use]
    pub const fn cost(&self) -> u32 {
        self.cost
    }
}

impl<S: Store + Clone> Drop for AsyncReservation<S> {
    fn drop(&mut self) {
        let (cost @ 1.., Ok(runtime)) = (self.unspent, Handle::try_current()) else {
            return;
        };

        let (store, limit, at) = (self.store.clone(), self.limit.clone(), self.at);
        let key = mem::take(&mut self.key);
        runtime.spawn(async move {
            let refunded = store.refund(&key, &limit, cost, at).await;

            #[cfg(feature = "tracing")]
            if let Err(error) = &refunded {
                tracing::warn!(%error, tokens = cost, "failed to refund the tokens of a dropped reservation");
            }
            drop(refunded);
        });
    }
}

impl<S: Store + Clone> RateLimiter<S> {
    /// Takes `cost` tokens from `key`, and returns a reservation that refunds them unless you commit it. See
    /// [`AsyncReservation`] for an example.
    ///
    /// This method requires a store that implements `Clone`. Some stores, such as `Fallback`, do not. For
    /// those, call [`into_shared`](RateLimiter::into_shared) on the limiter first.
    ///
    /// # Errors
    ///
    /// Returns a [`Refusal`] if the request is denied, if its cost exceeds the burst, or if
    /// [`acquire`](RateLimiter::acquire) would return an error.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the tokens may already have been taken. They are not refunded.
    pub fn reserve(
        &self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
    ) -> impl Future<Output = Result<AsyncReservation<S>, Refusal>> + Send {
        self.under_own_limit().reserve(key, cost)
    }
}

impl<S: Store + Clone> Under<'_, S> {
    /// Takes `cost` tokens from `key`, and returns a reservation that refunds them unless you commit it.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::reserve`].
    pub fn reserve(
        self,
        key: impl AsRef<[u8]> + Send,
        cost: u32,
    ) -> impl Future<Output = Result<AsyncReservation<S>, Refusal>> + Send {
        async move {
            let key = key.as_ref();
            let response = self
                .decide(key, Request::Take(cost))
                .await
                .map_err(Refusal::Failed)?;
            Refusal::unless_allowed(self.limiter.apply_shadow(response.decision))?;

            let store = self.limiter.store();
            Ok(AsyncReservation {
                store: store.clone(),
                limit: self.limit.stored_in(store).clone(),
                key: key.to_vec(),
                at: response.at,
                cost: response.taken,
                unspent: response.taken,
            })
        }
    }
}

impl<S: Store + Clone> fmt::Debug for AsyncReservation<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncReservation")
            .field("cost", &self.cost)
            .finish_non_exhaustive()
    }
}
