//! `meter`: runs work whose cost is known only afterwards, and charges what it has used.

use crate::{RateLimiter, Refusal, Store, Under, tally::Tally, telemetry::log_unsettled};

impl<S: Store> RateLimiter<S> {
    /// Takes `estimate` tokens from `key`, runs `work`, and charges the tokens that it has used. `work` returns its
    /// result and that number.
    ///
    /// | if `work` | then `key` pays |
    /// |---|---|
    /// | returns `Ok` | what it has used. Above the estimate, each quota of the limit pays as many tokens as it has |
    /// | returns `Err` | nothing |
    /// | is dropped or panics, for example because the client has hung up | the estimate |
    ///
    /// If the store fails after the work, you still get the result, and the key may have paid the estimate. That
    /// is logged as a warning.
    ///
    /// ```
    /// use rate_limiter::{Backend, RateLimiter, Result};
    ///
    /// # async fn call_model() -> Result<String> { Ok("hello".into()) }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<()> {
    /// let limiter = RateLimiter::open(&Backend::open("memory:").await?, "tokens", "1000/month").await?;
    /// let work = async {
    ///     let reply = call_model().await?;
    ///     let used = reply.len() as u32;
    ///     Result::<_>::Ok((reply, used))
    /// };
    ///
    /// assert_eq!(limiter.meter("ann", 500, work).await?, "hello");
    /// assert_eq!(limiter.remaining("ann").await?.tokens, 995);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// For a response that streams after your handler has returned, use `reserve`.
    ///
    /// # Errors
    ///
    /// The error of `work`, or a [`Refusal`] as for [`check`](Self::check), in which case `work` is not polled. An
    /// estimate of zero is [`Invalid`](crate::ErrorKind::Invalid).
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the key has paid the estimate. Before `work` has started, it may have paid nothing,
    /// and after `work` has ended, what it has used.
    pub async fn meter<T, E: From<Refusal>>(
        &self,
        key: impl AsRef<[u8]>,
        estimate: u32,
        work: impl Future<Output = Result<(T, u32), E>>,
    ) -> Result<T, E> {
        self.under_own_limit().meter(key, estimate, work).await
    }
}

impl<S: Store> Under<'_, S> {
    /// Takes `estimate` tokens from `key`, runs `work`, and charges the tokens that it has used.
    ///
    /// # Errors
    ///
    /// Same as [`RateLimiter::meter`].
    pub async fn meter<T, E: From<Refusal>>(
        self,
        key: impl AsRef<[u8]>,
        estimate: u32,
        work: impl Future<Output = Result<(T, u32), E>>,
    ) -> Result<T, E> {
        let key = key.as_ref();
        let mut tally = Tally::new(&self.take_now(key, estimate).await?);

        let result = work.await.map(|(value, used)| {
            tally.spend(used);
            value
        });

        if let Some(settlement) = tally.settle() {
            let store = self.limiter.store();
            let settled = settlement.apply(store, key, self.limit.stored_in(store)).await;
            log_unsettled(settled);
        }
        result
    }
}
