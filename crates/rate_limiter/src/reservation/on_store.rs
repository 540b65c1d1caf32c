//! Reservations on any store. Feature `tokio`.

#![expect(
    clippy::manual_async_fn,
    reason = "the signature has to state that the future is `Send`"
)]

use std::{fmt, mem};

use backends::Error;
use tokio::runtime::Handle;

use crate::{Limit, RateLimiter, Refusal, Request, Store, Under, tally::Tally, telemetry::log_unsettled};

/// A guard for tokens that you have reserved in any store. Use it for work that outlives the call, such as a streaming
/// response. For other work, use [`meter`](RateLimiter::meter).
///
/// If you drop the reservation, a background task refunds its unspent tokens. They stay taken if that refund fails,
/// if there is no Tokio runtime, or if the process exits first. To wait for the refund, call `commit_part(0)`.
///
/// The reservation does not borrow the limiter, so you can move it into a task or a response. A client can hang up
/// at any time, so [`spend`](Self::spend) the tokens as you send them:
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
    tally: Tally,
}

impl<S: Store + Clone> AsyncReservation<S> {
    /// Marks `tokens` more tokens as used, so that they are charged even if the reservation is dropped. It does not
    /// call the store.
    pub const fn spend(&mut self, tokens: u32) {
        self.tally.spend(tokens);
    }

    /// Keeps all the reserved tokens. This calls the store only if you have [spent](Self::spend) more than those, in
    /// a background task.
    pub fn commit(mut self) {
        self.tally.spend_up_to(self.cost());
    }

    /// Charges `used` tokens, and refunds the rest. Above the reservation, each quota of the limit pays as many
    /// tokens as it has.
    ///
    /// `used` is the total, including what you have [spent](Self::spend). Spent tokens are never refunded.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::refund`]. The key may have paid the reserved tokens in that case.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the key pays either the used tokens or the reserved ones.
    pub fn commit_part(mut self, used: u32) -> impl Future<Output = Result<(), Error>> + Send {
        // This is outside the future, so that dropping it before the first poll charges the used tokens.
        self.tally.spend_up_to(used);

        async move {
            // The request may reach the store even if this future is dropped, so `drop` must not send it again.
            match self.tally.settle() {
                Some(settlement) => settlement.apply(&self.store, &self.key, &self.limit).await,
                None => Ok(()),
            }
        }
    }

    /// Returns the number of tokens that were taken. This is zero if the request was allowed only because the
    /// limiter is in [shadow mode](crate::RateLimiter::shadow), and then nothing is charged.
    #[must_use]
    pub const fn cost(&self) -> u32 {
        self.tally.reserved()
    }
}

impl<S: Store + Clone> Drop for AsyncReservation<S> {
    fn drop(&mut self) {
        let (Some(settlement), Ok(runtime)) = (self.tally.settle(), Handle::try_current()) else {
            return;
        };

        let (store, limit) = (self.store.clone(), self.limit.clone());
        let key = mem::take(&mut self.key);
        runtime.spawn(async move { log_unsettled(settlement.apply(&store, &key, &limit).await) });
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
            let response = self.decide(key, Request::Take(cost)).await?;
            Refusal::unless_allowed(self.limiter.apply_shadow(response.decision))?;

            let store = self.limiter.store();
            Ok(AsyncReservation {
                store: store.clone(),
                limit: self.limit.stored_in(store).clone(),
                key: key.to_vec(),
                tally: Tally::new(&response),
            })
        }
    }
}

impl<S: Store + Clone> fmt::Debug for AsyncReservation<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncReservation")
            .field("cost", &self.cost())
            .finish_non_exhaustive()
    }
}
