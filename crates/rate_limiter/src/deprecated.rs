//! The names of earlier releases that have been replaced.

use std::{borrow::Borrow, hash::Hash, time::Duration};

use clock::Clock;

pub use crate::{BatchStore as AskMany, Request as Ask};
use crate::{Limit, Memory, Quota, Request, Response, Result, Rule};

pub(crate) mod plans;

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `Response`")]
pub type Answer = Response;

impl Limit {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_within`")]
    #[must_use]
    pub fn most_within(&self, elapsed: Duration) -> u128 {
        self.max_within(elapsed)
    }
}

impl Quota {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_within`")]
    #[must_use]
    pub fn most_within(&self, elapsed: Duration) -> u128 {
        self.max_within(elapsed)
    }
}

impl<K, R: Rule, C: Clock> Memory<K, R, C> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `try_decide`")]
    pub fn try_ask<Q>(&self, key: &Q, rule: &R, request: Request) -> Result<Response>
    where
        K: Borrow<Q>,
        Q: Hash + ToOwned<Owned = K> + ?Sized,
    {
        self.try_decide(key, rule, request)
    }
}

#[cfg(feature = "lease")]
impl<C: Clock> crate::lease::LeaseBuilder<C> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_batch`")]
    #[must_use]
    pub fn most(self, permits: u32) -> Self {
        self.max_batch(permits)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `lease_duration`")]
    #[must_use]
    pub fn lasts(self, time: Duration) -> Self {
        self.lease_duration(time)
    }
}

#[cfg(feature = "redis")]
pub(crate) mod redis {
    use std::time::Duration;

    pub use crate::redis::OnUnderReplicated as TooFew;
    use crate::{Limit, RedisStore, Request, Result};

    impl RedisStore {
        #[doc(hidden)]
        #[deprecated(since = "0.1.1", note = "use `decide_acknowledged`")]
        pub async fn ask_acknowledged(
            &self,
            key: &[u8],
            limit: &Limit,
            request: Request,
            replicas: u32,
            timeout: Duration,
        ) -> Result<crate::redis::Acknowledged> {
            self.decide_acknowledged(key, limit, request, replicas, timeout)
                .await
        }
    }
}

#[cfg(feature = "redis")]
pub(crate) mod script {
    use crate::redis::script;
    pub use crate::redis::script::Operation as Request;
    use crate::{Response, Result};

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `parse_response`")]
    pub fn answer(reply: &[i64]) -> Result<Response> {
        script::parse_response(reply)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `parse_responses`")]
    pub fn answers(reply: &[i64]) -> Result<Vec<Response>> {
        script::parse_responses(reply)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `parse_refund`")]
    pub fn refunded(reply: &[i64]) -> Result<()> {
        script::parse_refund(reply)
    }
}
