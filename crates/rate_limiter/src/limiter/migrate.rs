//! Adds the usage of a plan of version 0.1 to a counted plan. `limit/migration.rs` explains why it is added
//! only once.

use backends::{Error, ErrorKind, Result};

use crate::{Balance, Limit, Request, Store, Under, limit::Transfer};

const OP: &str = "migrate";

impl<S: Store> Under<'_, S> {
    /// Adds the usage that `Plan::new(former_name, former_limit)` of version 0.1 has stored for `key` to this
    /// plan. `Plan::parse` has stored the same.
    ///
    /// Call it for each customer, with the plan that the customer was last on, once the last process with that
    /// plan has stopped. This plan may be in use already. If one plan name had several limits, for example for
    /// searches and for exports, give each its own [counted plan](crate::Plan::counting) and its own call.
    ///
    /// ```
    /// # use rate_limiter::{Backend, Limit, Plan, RateLimiter};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let limiter = RateLimiter::open(&Backend::open("memory:").await?, "api", "1/s").await?;
    /// let limit: Limit = "10/s and 100/month".parse()?;
    /// let pro = Plan::counting("calls", "pro", limit.clone())?;
    /// limiter.under(&pro).migrate_usage("ann", "pro", &limit).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Each quota of this plan gets the used tokens of the former quota with the same period, as far as it has
    /// tokens left. They count as taken now, so a sliding window holds them for a whole period.
    ///
    /// You can repeat the call, also concurrently and from several processes: it never adds the same usage twice.
    /// That record is part of this plan's state, so a call after [`reset`](Self::reset) adds the usage again. The
    /// former state is only read. If the former plan is still in use, a later call adds by how much its usage has
    /// grown, which for a bucket or a sliding window leaves out what has refilled in between.
    ///
    /// If `former_limit` has a [name](Limit::named), you need no call: a plan that counts that name shares the
    /// usage. `Leased` and `Fallback` pass the call on to their store, so it fails during an outage.
    ///
    /// On Redis, both plans inherit what a key has used under a limit with an empty name, or in version 0.1.0. Until
    /// that usage expires, the call counts it twice.
    ///
    /// # Errors
    ///
    /// - [`Config`](ErrorKind::Config) if neither plan has the longest period of the other, as for `100/30day` and
    ///   `100/month`, if the name of `former_limit` is empty, or if this plan counts `plan:` followed by `former_name`,
    ///   which is the former state itself.
    /// - [`Unsupported`](ErrorKind::Unsupported) if `former_limit` has several quotas, and a custom store does not
    ///   [report them separately](Store::decide).
    /// - Any error of [`Store::decide`]. Repeat the call after a connection error.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, it may have added a part of the usage. Another call adds the rest.
    pub fn migrate_usage(
        self,
        key: impl AsRef<[u8]> + Send,
        former_name: &str,
        former_limit: &Limit,
    ) -> impl Future<Output = Result<()>> + Send {
        let former = former_limit.for_former_plan(former_name);

        async move {
            let shares_state = former.name_on_server() == self.limit.name_on_server();
            if shares_state && former.has_slots() {
                return Ok(());
            }
            check_plans(self.limit, &former, shares_state)?;

            let (store, key) = (self.limiter.store(), key.as_ref());
            let (left, read_at) = read_tokens_left(store, key, &former).await?;
            let transfers = self.limit.transfers_from(&former, &left, read_at);

            // A quota without a state inherits that of a quota which the same decision does not cover. So the first
            // decision covers all of them, which gives each its own state.
            if transfers.len() > 1 {
                transfer(store, key, self.limit, &transfers).await?;
            }
            for single in transfers.chunks(1) {
                transfer(store, key, self.limit, single).await?;
            }
            Ok(())
        }
    }
}

fn check_plans(plan: &Limit, former: &Limit, shares_state: bool) -> Result<()> {
    let message = if shares_state {
        r#"the plan counts under the name of the former plan's state; count a resource such as "calls" instead"#
    } else if former.name() == 0 {
        "the former limit has an empty name, so its usage belongs to the key and not to a plan"
    } else if !plan.has_source_in(former) {
        "neither plan has a quota with the period of the other's longest quota"
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::Config, "any", OP, message))
}

/// Returns the tokens that each quota of `former` has left, and the time of the store before they were read.
fn read_tokens_left(
    store: &impl Store,
    key: &[u8],
    former: &Limit,
) -> impl Future<Output = Result<(Vec<u64>, u64)>> + Send {
    async move {
        let mut left = vec![u64::MAX; former.parts().len()];
        let mut read_at = u64::MAX;

        for stored in former.former_states_in(store) {
            let (stored, mut parts) = (stored.to_direct(), Vec::new());
            let peek = store
                .decide(key, &stored, Request::Peek(1), Some(&mut parts))
                .await?;

            let by_part = Balance::new(former, peek.decision, &parts).by_part;
            if by_part.is_empty() {
                let message = "the store does not report the tokens of each quota";
                let backend = store.capability().backend;
                return Err(Error::new(ErrorKind::Unsupported, backend, OP, message));
            }

            read_at = read_at.min(peek.at);
            for (left, tokens) in left.iter_mut().zip(by_part) {
                *left = tokens.min(*left);
            }
        }

        Ok((left, read_at))
    }
}

/// Takes the same number of tokens for each of `transfers`, until one is complete or its quota is used up.
fn transfer(
    store: &impl Store,
    key: &[u8],
    plan: &Limit,
    transfers: &[Transfer],
) -> impl Future<Output = Result<()>> + Send {
    let limit = plan.for_transfers(transfers).stored_in(store).to_direct();

    async move {
        loop {
            let response = store
                .decide(key, &limit, Request::TakeUpTo(u32::MAX), None)
                .await?;

            // The usage of a window that has ended since it was read does not belong in the next one.
            let is_late = transfers.iter().any(|each| response.at >= each.expires_at);
            if is_late && response.taken > 0 {
                return store.refund(key, &limit, response.taken, response.at).await;
            }
            if response.taken < u32::MAX {
                return Ok(());
            }
        }
    }
}
