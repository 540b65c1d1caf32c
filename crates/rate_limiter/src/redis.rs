//! Stores rate limits in Redis or Valkey, on a single server or a cluster. Requires the `redis` feature.
//!
//! Each decision runs one script on one key, takes one round trip, and uses the server's clock. The scripts
//! are in `src/redis/lua`, one per algorithm, and make exactly the same decisions as the Rust code.
//!
//! | topic | behaviour |
//! |---|---|
//! | storage | One value per key and limit, with a format version. It expires when the quota is full again. |
//! | several limits on one server | Each limit has its own state. See [`Limit::named`]. |
//! | state written by version 0.1.0 or older | The first request migrates it. Keys that hold other values are neither copied nor changed. |
//! | denied requests | They write nothing, so nothing is replicated or logged. |
//! | clusters | A decision touches one key, and so one hash slot, even if the key contains braces. |
//! | many decisions in one call | On a single server, up to 64 decisions share one script call, which more than halves the server's CPU time. Once a minute, the store writes 32 temporary keys to detect a sharding proxy, such as twemproxy. |
//! | concurrent calls | Once 8 calls are in flight, further ones are batched in the same way. No call waits for a timer or for another call's reply. Calls are not batched on a cluster, behind a sharding proxy, with [`Builder::wait`], or if the HTTP layer reports several quotas of a limit. |
//! | script not cached on the server | The store resends the request with the script, so callers see no error. |
//! | quotas of a day or more | They are [refused](crate::RateLimiter::open) if a crash or an eviction would lose their usage. |
//! | failover | Writes that had not reached the new master are lost. [`Builder::wait`] checks that replicas have received them. |
//!
//! Replication is asynchronous, so a failover may lose the latest grants, and the key can then spend those
//! tokens again. If a limit must hold even across a failover, use `wait`, and deny requests that too few
//! replicas have acknowledged.

use std::{sync::Arc, time::Duration};

use backends::{
    __private::redis::{Coalescer, Wait, check_expiring_keys},
    Error, ErrorKind, Redis, Result, Retry,
};

use self::{
    client::{Client, TimeSource},
    coalesce::SharedDecision,
    proxy::Probe,
    script::Operation,
};
use crate::{
    BatchStore, Capability, Limit, Request, Response, Store,
    durability::{Durability, LONG_QUOTAS, Settings, has_replied},
    store::Remaining,
};

mod client;
mod coalesce;
mod many;
mod proxy;
pub(crate) mod script;

/// A store on Redis, Valkey, or a cluster of either.
///
/// ```no_run
/// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
/// use rate_limiter::{Limit, RateLimiter, redis::RedisStore};
///
/// let config = backends::Config::parse("redis://127.0.0.1:6379")?;
/// let store = RedisStore::new(backends::Redis::connect(&config).await?);
/// let limiter = RateLimiter::new(store, Limit::token_bucket("100/s burst 20".parse()?)?);
/// assert!(limiter.allow("alice").await?);
/// # Ok(())
/// # }
/// ```
///
/// # Limits
///
/// Lua cannot count more than 2^52 tokens per window, or a refill time of over 285 years, so such a quota is a
/// `Config` error.
///
/// The server's CPU limits the throughput. A single server decides on 64 keys in one call of the script, but
/// a cluster needs a call for each key, which takes more CPU time.
#[derive(Clone)]
pub struct RedisStore {
    redis: Redis,
    client: Arc<Client>,
    /// How each decision waits for replicas, if it does.
    replication: Option<Replication>,
    /// Tells a single server from a proxy over several.
    probe: Arc<Probe>,
    /// Lets concurrent requests share a call of the script.
    coalescer: Arc<Coalescer<SharedDecision>>,
    durability: Arc<Durability>,
}

/// A builder for a [`RedisStore`].
pub struct Builder {
    prefix: Box<[u8]>,
    replication: Option<Replication>,
    now: Option<TimeSource>,
}

/// The arguments of [`Builder::wait`].
#[derive(Clone, Copy, Debug)]
struct Replication {
    wait: Wait,
    on_under_replicated: OnUnderReplicated,
}

/// What happens to an allowed request if too few replicas acknowledge it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnUnderReplicated {
    /// The request is allowed, even though too few replicas have acknowledged it.
    Allow,
    /// The request is denied. The tokens that it took are not refunded.
    Deny,
    /// The request fails with an [`Unavailable`](crate::ErrorKind::Unavailable) error. The error is marked as
    /// ambiguous, because the request's tokens may remain deducted from the quota.
    Fail,
}

/// The response to a request, together with the number of replicas that have acknowledged it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acknowledged {
    /// The store's response to the request.
    pub response: Response,
    /// The number of replicas that have received the decision.
    pub replicas: u32,
}

impl Builder {
    /// Sets the prefix of all keys, which is `rl:` by default.
    #[must_use]
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        Self {
            prefix: prefix.as_ref().into(),
            ..self
        }
    }

    /// Makes each decision wait for up to `timeout` until `replicas` replicas have received it. If fewer
    /// have, `on_under_replicated` determines the result. These decisions use separate connections.
    ///
    /// If you call `acquire_many` on a single server, the store waits for the replicas once per batch of up to
    /// 64 keys. On a cluster, it waits for each key in turn.
    #[must_use]
    pub fn wait(self, replicas: u32, timeout: Duration, on_under_replicated: OnUnderReplicated) -> Self {
        Self {
            replication: Some(Replication {
                wait: Wait::for_replicas(replicas, timeout),
                on_under_replicated,
            }),
            ..self
        }
    }

    /// Replaces the server's time, in microseconds, in tests. Requires the `conformance` feature.
    #[cfg(feature = "conformance")]
    #[must_use]
    pub fn time(self, now: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self {
            now: Some(Box::new(now)),
            ..self
        }
    }

    /// Builds a store on `redis`.
    #[must_use]
    pub fn build(self, redis: Redis) -> RedisStore {
        RedisStore {
            client: Arc::new(Client::new(
                self.prefix,
                self.now,
                redis.backend() == "redis-cluster",
            )),
            replication: self.replication,
            probe: Arc::default(),
            coalescer: Arc::default(),
            durability: Arc::default(),
            redis,
        }
    }
}

impl RedisStore {
    /// Creates a store on `redis` with the key prefix `rl:`.
    #[must_use]
    pub fn new(redis: Redis) -> Self {
        Self::builder().build(redis)
    }

    /// Returns a builder, with which you can set the key prefix or wait for replicas.
    #[must_use]
    pub fn builder() -> Builder {
        Builder {
            prefix: b"rl:"[..].into(),
            replication: None,
            now: None,
        }
    }

    /// Like [`Store::decide`], but then waits for up to `timeout` until `replicas` replicas have received the
    /// decision. It is not an error if fewer have, so check [`Acknowledged::replicas`].
    ///
    /// It uses a separate connection, so that other requests do not wait.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the cost is zero, [`Closed`](crate::ErrorKind::Closed) if
    /// the store is closed, [`Overloaded`](crate::ErrorKind::Overloaded) if no connection became free in
    /// time, or a connection error.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, it may or may not have taken its cost.
    pub async fn decide_acknowledged(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        replicas: u32,
        timeout: Duration,
    ) -> Result<Acknowledged> {
        self.check_durable(limit).await?;
        self.decide_and_wait(key, limit, request, Wait::for_replicas(replicas, timeout), None)
            .await
    }

    /// Fails if the server would lose the usage of `limit`.
    pub(crate) async fn check_durable(&self, limit: &Limit) -> Result<()> {
        self.durability.check(&self.redis, limit).await
    }
}

impl Settings for Redis {
    async fn check(&self) -> Option<Result<()>> {
        // Both share a round trip, so that they fit into the deadline of a `Fallback`.
        let settings = check_expiring_keys(self, LONG_QUOTAS);
        let (health, result) = tokio::join!(self.health(), settings);
        (result.is_err() || has_replied(&health)).then_some(result)
    }
}

impl Store for RedisStore {
    fn capability(&self) -> Capability {
        Capability::new(self.redis.backend())
            .server_clock()
            .rolling_updates()
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        self.check_durable(limit).await?;

        // The decision on a single quota says what remains of it.
        let mut parts = parts.filter(|_| limit.quota_count() > 1);

        // A query of the balance writes nothing that replicas would have to acknowledge.
        if let Some(Replication { wait, .. }) = self.replication
            && !(parts.is_some() && matches!(request, Request::Peek(_)))
        {
            let Acknowledged { response, replicas } = self
                .decide_and_wait(key, limit, request, wait, parts.as_deref_mut())
                .await?;
            let result = self.require_replicas(response, replicas);
            if let Some(parts) = parts
                && result.as_ref().ok() != Some(&response)
            {
                // The parts describe a grant that the caller does not get.
                parts.clear();
            }
            return result;
        }

        let connection = self.redis.connection()?;
        // A shared call reports no parts. On a cluster, its keys would have to be in one slot.
        if parts.is_some() || self.client.is_cluster {
            return self.client.decide(&connection, key, limit, request, parts).await;
        }

        // The guard counts this request as in progress until it has its result, even if it shares no call.
        // That count decides whether later requests share one.
        let guard = self.coalescer.begin_request();
        // Behind a proxy, the keys of one call could belong to different servers.
        let shares_call = guard.should_share(key)
            && self
                .probe
                .is_known_as_one_server(&connection, &self.client.prefix);

        if shares_call {
            coalesce::decide(&guard, &self.client, connection, key, limit, request).await
        } else {
            self.client.decide(&connection, key, limit, request, None).await
        }
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        let connection = self.redis.connection()?;
        let arguments = self
            .client
            .arguments(limit, Operation::Refund { cost, taken_at })?;

        let reply = self
            .client
            .run(&connection, "refund", key, limit, &arguments)
            .await?;
        client::parse(&reply, script::parse_refund)
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        self.client.reset(&self.redis.connection()?, key, limit).await
    }

    async fn health(&self) -> Result<()> {
        self.redis.health_for_writes().await
    }

    async fn close(&self) -> Result<()> {
        self.redis.close().await;
        Ok(())
    }
}

impl BatchStore for RedisStore {
    async fn decide_many(&self, limit: &Limit, requests: &[(&[u8], Request)]) -> Vec<Result<Response>> {
        if let Err(refusal) = self.check_durable(limit).await {
            return vec![Err(refusal); requests.len()];
        }

        let Ok(connection) = self.redis.connection() else {
            return requests
                .iter()
                .map(|_| Err(closed_error(self.redis.backend())))
                .collect();
        };

        let could_share = requests.len() > 1 && !self.client.is_cluster;
        let shares_calls = could_share && self.probe.is_one_server(&connection, &self.client.prefix).await;

        // Two choices: whether keys share calls of the script, and whether decisions wait for replicas.
        match self.replication {
            None if shares_calls => many::decide(&self.client, &connection, limit, requests).await,
            None => self.client.decide_each(&connection, limit, requests).await,
            Some(Replication { wait, .. }) if shares_calls => {
                self.decide_many_and_wait(limit, requests, wait).await
            }
            Some(_) => self.decide_in_turn(limit, requests).await,
        }
    }
}

// Decisions that wait for replicas.
impl RedisStore {
    async fn decide_and_wait(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        wait: Wait,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Acknowledged> {
        let script = self.client.scripts.for_one(limit);
        let keys = [self.client.redis_key(key, limit)];
        let arguments = self.client.decision_arguments(limit, request, parts.is_some())?;

        let (reply, replicas) = client::run_and_wait(&self.redis, script, &keys, &arguments, wait).await?;
        let response = client::parse_decision(&reply, limit, request, parts)?;
        Ok(Acknowledged { response, replicas })
    }

    /// Lets equal requests share a call of the script, and its wait for replicas.
    async fn decide_many_and_wait(
        &self,
        limit: &Limit,
        requests: &[(&[u8], Request)],
        wait: Wait,
    ) -> Vec<Result<Response>> {
        let mut results = Vec::with_capacity(requests.len());

        for call in many::split_into_calls(requests) {
            let decided = match self.call_and_wait(limit, call, wait).await {
                Ok(decided) => decided,
                // The server has refused the whole call, so no key is decided.
                Err(error) if error.retry() == Retry::Never => Vec::new(),
                Err(error) => call.iter().map(|_| Err(error.clone())).collect(),
            };

            // The server has refused the call, or one of its keys, and has changed nothing for the remaining
            // keys. They are sent one by one, so that only the faulty ones fail.
            let remaining = self.decide_in_turn(limit, &call[decided.len()..]).await;
            results.extend(decided.into_iter().chain(remaining));
        }

        results
    }

    /// Makes one call for many keys. Returns the results up to the first key that the server refuses.
    async fn call_and_wait(
        &self,
        limit: &Limit,
        call: many::Call<'_>,
        wait: Wait,
    ) -> Result<Vec<Result<Response>>> {
        let Some((_, request)) = call.first() else {
            return Ok(Vec::new());
        };

        let script = self.client.scripts.for_many(limit);
        let keys: Vec<_> = call
            .iter()
            .map(|(key, _)| self.client.redis_key(key, limit))
            .collect();
        let arguments = self.client.arguments(limit, Operation::Ask(*request))?;
        let (reply, replicas) = client::run_and_wait(&self.redis, script, &keys, &arguments, wait).await?;

        Ok(match script::parse_responses(&reply) {
            Ok(responses) if responses.len() <= call.len() => responses
                .into_iter()
                .map(|response| self.require_replicas(response, replicas))
                .collect(),
            _ => call.iter().map(|_| Err(client::unexpected_reply())).collect(),
        })
    }

    /// Makes one round trip per request.
    async fn decide_in_turn(&self, limit: &Limit, requests: &[(&[u8], Request)]) -> Vec<Result<Response>> {
        let mut results = Vec::with_capacity(requests.len());
        for (key, request) in requests {
            results.push(self.decide(key, limit, *request, None).await);
        }
        results
    }

    /// Applies [`Builder::wait`] to a response that `replicas` have acknowledged.
    fn require_replicas(&self, response: Response, replicas: u32) -> Result<Response> {
        let Some(Replication {
            wait,
            on_under_replicated,
        }) = self.replication
        else {
            return Ok(response);
        };

        // A response that took no tokens has nothing that a failover could lose.
        if replicas >= wait.replicas() || response.taken == 0 {
            return Ok(response);
        }

        match on_under_replicated {
            OnUnderReplicated::Allow => Ok(response),
            // The caller is told to retry after the timeout of the wait.
            OnUnderReplicated::Deny => Ok(Response::denied(wait.timeout(), response.at)),
            OnUnderReplicated::Fail => {
                let message = format!(
                    "only {replicas} of {} replicas acknowledged the write",
                    wait.replicas()
                );
                let error = Error::new(ErrorKind::Unavailable, self.redis.backend(), "acquire", message);
                Err(error.with_retry(Retry::Ambiguous))
            }
        }
    }
}

fn closed_error(backend: &'static str) -> Error {
    Error::new(ErrorKind::Closed, backend, "acquire", "the connection was closed")
}

backends::impl_debug!(RedisStore { redis });

backends::impl_debug!(Builder { replication });
