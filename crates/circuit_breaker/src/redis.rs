//! Shared circuits on Redis and Valkey, single servers and clusters. Feature `redis`.
//!
//! The circuit `payments` of the store `shop` is the hash `shop:breaker1:payments`, which contains its state
//! and the votes for opening it. Only circuits with failures are stored.
//!
//! The rules of the circuit are in the script `redis/ask.lua`. This module only encodes a request for it, and
//! parses the reply. The *epoch* of a circuit grows with each change of its state. A *probe* is a trial call
//! through a half-open circuit.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use ::redis::Value;
use backends::{
    __private::{quote, redis::Script},
    Error, ErrorKind, Redis, Result,
};
use clock::Clock;

use crate::{
    FleetRules, Outcome, State,
    backend::{Capability, SharedState, Store, SyncRequest},
};

/// Stores shared circuits on Redis. Clones share the same circuits.
///
/// Each request runs one script in one round trip, and uses the server's clock.
///
/// The circuit `payments` in the store `shop` is the hash `shop:breaker1:payments`, which exists while the
/// circuit has failures.
///
/// ```no_run
/// use circuit_breaker::connection::{Config, Redis};
/// use circuit_breaker::{CircuitBreaker, FleetMember, FleetRules, RedisStore};
/// use std::time::Duration;
///
/// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
/// let redis = Redis::connect(&Config::parse("redis://127.0.0.1:6379")?).await?;
/// let store = RedisStore::new(redis, "shop")?;
///
/// let breaker = CircuitBreaker::new(5, Duration::from_secs(30));
/// let rules = FleetRules::new(2, Duration::from_secs(30));
/// // Keep `member` alive for as long as you use the breaker.
/// let member = FleetMember::join(&breaker, store, "payments", rules);
/// # drop(member);
/// # Ok(())
/// # }
/// ```
///
/// If the server is more than 250 ms away, a fleet makes extra probes.
#[derive(Clone)]
pub struct RedisStore {
    inner: Arc<Inner>,
}

struct Inner {
    redis: Arc<Redis>,
    name: Box<str>,
    script: Script,
    /// Replaces the clock of the server.
    clock: Option<Box<dyn Clock>>,
    is_closed: AtomicBool,
}

impl RedisStore {
    /// Creates a store called `name`. Use different names for services that should not share circuits.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the name has characters other than letters, digits, dots,
    /// dashes and underscores.
    pub fn new(redis: impl Into<Arc<Redis>>, name: &str) -> Result<Self> {
        Self::build(redis.into(), name, None)
    }

    /// Creates a store that uses `clock` instead of the server's clock, for tests.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`new`](Self::new).
    pub fn with_clock(redis: impl Into<Arc<Redis>>, name: &str, clock: impl Clock) -> Result<Self> {
        Self::build(redis.into(), name, Some(Box::new(clock)))
    }

    fn build(redis: Arc<Redis>, name: &str, clock: Option<Box<dyn Clock>>) -> Result<Self> {
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if !(1..=200).contains(&name.len()) || !name.chars().all(is_legal) {
            let text = format!(
                "{} is not a valid name for a store: use 1 to 200 letters, digits, dots, dashes or _",
                quote(name)
            );
            return Err(Error::new(ErrorKind::Invalid, redis.backend(), "open", text));
        }

        let script = Script::new("ask", include_str!("redis/ask.lua"));
        let is_closed = AtomicBool::new(false);

        Ok(Self {
            inner: Arc::new(Inner {
                redis,
                name: name.into(),
                script,
                clock,
                is_closed,
            }),
        })
    }

    fn check_not_closed(&self, op: &'static str) -> Result<()> {
        if self.inner.is_closed.load(Ordering::Relaxed) {
            return Err(Error::new(
                ErrorKind::Closed,
                self.inner.redis.backend(),
                op,
                "the store was closed",
            ));
        }

        Ok(())
    }
}

impl Store for RedisStore {
    fn capability(&self) -> Capability {
        let capability = Capability::new(self.inner.redis.backend()).shared();
        if self.inner.clock.is_none() {
            capability.server_clock()
        } else {
            capability
        }
    }

    async fn sync(
        &self,
        circuit: &str,
        rules: &FleetRules,
        process: u64,
        request: SyncRequest,
    ) -> Result<SharedState> {
        self.check_not_closed("ask")?;

        let Inner {
            redis,
            name,
            script,
            clock,
            ..
        } = &*self.inner;

        // The script ignores the epoch and the outcome of requests that have none.
        let (operation, epoch, outcome) = match request {
            SyncRequest::Read => ("look", 0, ""),
            SyncRequest::Open { epoch } => ("open", epoch, ""),
            SyncRequest::Probe => ("probe", 0, ""),
            SyncRequest::Ended { epoch, outcome } => ("ended", epoch, outcome_name(outcome)),
        };

        // An empty text makes the script use the time of the server.
        let now = match clock {
            Some(clock) => clock.now().as_micros().to_string(),
            None => String::new(),
        };

        // The script reads them in this order.
        let rule_values = [
            rules.processes.into(),
            rules.vote_ttl,
            rules.open,
            rules.max_open,
            rules.probes.into(),
            rules.lease,
        ];
        let arguments = (now, process, operation, epoch, outcome, &rule_values[..]);
        let key = format!("{name}:breaker1:{circuit}");
        let reply = script.run(redis, &[key], &arguments).await?;

        parse_reply(&reply).ok_or_else(|| Error::unexpected_reply(redis.backend(), "ask"))
    }

    async fn health(&self) -> Result<()> {
        self.check_not_closed("health")?;
        self.inner.redis.health_for_writes().await
    }

    /// Leaves the connection open for its other users.
    async fn close(&self) -> Result<()> {
        self.inner.is_closed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

const fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Success => "success",
        Outcome::Failure => "failure",
        Outcome::Ignored => "ignored",
    }
}

/// Parses the reply of the script: the state, the epoch, whether the process may make a probe, and the
/// remaining time of the state in microseconds.
fn parse_reply(reply: &Value) -> Option<SharedState> {
    let Value::Array(parts) = reply else { return None };
    let [
        Value::Int(state),
        Value::Int(epoch),
        Value::Int(is_probe),
        Value::Int(remaining),
    ] = parts[..]
    else {
        return None;
    };

    let state = match state {
        0 => State::Closed,
        1 => State::Open,
        2 => State::HalfOpen,
        _ => return None,
    };

    Some(SharedState {
        state,
        epoch: epoch.try_into().ok()?,
        is_probe: is_probe == 1,
        remaining: remaining.try_into().ok()?,
    })
}

backends::impl_debug!(RedisStore {
    redis: inner.redis,
    name: inner.name
});
