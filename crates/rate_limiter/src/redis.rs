//! Limits on Redis and Valkey, single servers and clusters. Feature `redis`.
//!
//! A decision runs one script on one key, in one round trip, by the clock of the server. The scripts are in
//! `src/redis/lua`, one for each algorithm, and decide exactly as the rules in Rust do.
//!
//! | | |
//! |---|---|
//! | stored | one value for each key and limit, with a format version; it expires when the quota is full again |
//! | several limits on one server | have separate states; see [`Limit::named`] |
//! | state of an earlier release | is taken over by the first request; keys with other values are neither copied nor changed |
//! | a denied request | writes nothing, so nothing is replicated or logged |
//! | cluster | one key per decision, so one slot, even if the key contains braces |
//! | many decisions in one call | on a single server, 64 of them share a call of a script, which takes less than half of its processor time. Once a minute, 32 temporary keys tell a single server from a proxy over several, such as twemproxy |
//! | a script that the server does not know | is sent again with the request, transparently for callers |
//! | failover | loses what the new master had not received; [`Builder::wait`] reports what replicas have received |
//!
//! Replication is asynchronous, so a failover may lose the latest grants. The key then has more tokens than
//! it should, by at most the lost grants. If a limit must not be exceeded even then, use `wait`, and deny
//! requests that too few replicas have acknowledged.

use std::time::Duration;

use ::redis::Value;
use backends::{
    Error, ErrorKind, Redis, Result,
    redis_1::{Batch, KeyedCommand, RedisConnection, Reply, Wait, is_unknown_script},
};

use self::{
    proxy::Probe,
    script::{Request, Source, Sources},
};
use crate::{Answer, Ask, AskMany, Capability, Decision, Limit, Store};

mod many;
mod proxy;
pub mod script;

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
pub struct RedisStore {
    redis: Redis,
    prefix: Box<[u8]>,
    wait: Option<(Wait, TooFew)>,
    now: Option<Box<dyn Fn() -> u64 + Send + Sync>>,
    scripts: Sources,
    probe: Probe,
}

/// Settings of a [`RedisStore`].
pub struct Builder {
    prefix: Box<[u8]>,
    wait: Option<(Wait, TooFew)>,
    now: Option<Box<dyn Fn() -> u64 + Send + Sync>>,
}

/// How a grant is treated if too few replicas have acknowledged it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TooFew {
    /// It is valid.
    Allow,
    /// The request is denied. Its tokens stay taken.
    Deny,
    /// The request fails with an ambiguous `Unavailable` error.
    Fail,
}

/// An answer, and how many replicas have acknowledged the taken tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acknowledged {
    /// The answer.
    pub answer: Answer,
    /// The number of replicas that have received them.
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

    /// Makes each decision wait until `replicas` have received it, for up to `timeout`. If fewer have,
    /// `too_few` applies. These decisions use separate connections.
    ///
    /// In a call for many keys, 64 of them share a wait on a single server. On a cluster, they wait one after
    /// the other.
    #[must_use]
    pub fn wait(self, replicas: u32, timeout: Duration, too_few: TooFew) -> Self {
        Self {
            wait: Some((Wait::for_replicas(replicas, timeout), too_few)),
            ..self
        }
    }

    /// Replaces the server's time, in microseconds, in tests.
    #[doc(hidden)]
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
            redis,
            prefix: self.prefix,
            wait: self.wait,
            now: self.now,
            scripts: Sources::new(),
            probe: Probe::default(),
        }
    }
}

impl RedisStore {
    /// A store on `redis`, with keys that begin with `rl:`.
    #[must_use]
    pub fn new(redis: Redis) -> Self {
        Self::builder().build(redis)
    }

    /// A builder.
    #[must_use]
    pub fn builder() -> Builder {
        Builder {
            prefix: b"rl:"[..].into(),
            wait: None,
            now: None,
        }
    }

    /// The same as [`ask`](Store::ask), and then waits until `replicas` have received the taken tokens, for
    /// up to `timeout`. Fewer are not an error: [`Acknowledged::replicas`] tells how many there are.
    ///
    /// It uses a separate connection, so that other requests do not wait.
    ///
    /// # Errors
    ///
    /// The errors of [`ask`](Store::ask), and `Overloaded` if no connection became free in time.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have taken its cost.
    pub async fn ask_acknowledged(
        &self,
        key: &[u8],
        limit: &Limit,
        ask: Ask,
        replicas: u32,
        timeout: Duration,
    ) -> Result<Acknowledged> {
        self.ask_waiting(key, limit, ask, Wait::for_replicas(replicas, timeout))
            .await
    }

    async fn ask_waiting(&self, key: &[u8], limit: &Limit, ask: Ask, wait: Wait) -> Result<Acknowledged> {
        let arguments = self.arguments(limit, Request::Ask(ask))?;
        let keys = [self.name(key, limit)];
        let (reply, replicas) = self
            .run_waiting(self.scripts.for_one(limit), &keys, &arguments, wait)
            .await?;

        Ok(Acknowledged {
            answer: script::answer(&reply)?,
            replicas,
        })
    }

    /// Runs a script and waits. Returns its reply, and how many replicas have received its writes.
    async fn run_waiting(
        &self,
        script: &Source,
        keys: &[Vec<u8>],
        arguments: &[u64],
        wait: Wait,
    ) -> Result<(Vec<i64>, u32)> {
        let command = |name, script: &str| {
            let mut command = ::redis::cmd(name);
            command.arg(script).arg(keys.len()).arg(keys).arg(arguments);
            command
        };

        let acknowledged = match self
            .redis
            .durable("acquire", &command("EVALSHA", &script.hash), wait)
            .await
        {
            Err(error) if is_unknown_script(&error) => {
                self.redis
                    .durable("acquire", &command("EVAL", script.text), wait)
                    .await?
            }
            result => result?,
        };

        Ok((integers(&acknowledged.value)?, acknowledged.replicas))
    }

    /// Applies [`Builder::wait`] to an answer that `replicas` have acknowledged.
    fn require_replicas(&self, answer: Answer, replicas: u32) -> Result<Answer> {
        let Some((wait, too_few)) = self.wait else {
            return Ok(answer);
        };

        if replicas >= wait.replicas() || answer.taken == 0 {
            return Ok(answer);
        }

        match too_few {
            TooFew::Allow => Ok(answer),
            TooFew::Deny => {
                let decision = Decision::Denied {
                    retry_after: wait.timeout(),
                };

                Ok(Answer {
                    decision,
                    taken: 0,
                    ..answer
                })
            }
            TooFew::Fail => {
                let message = format!("{replicas} replicas of {} have acknowledged", wait.replicas());
                let error = Error::new(ErrorKind::Unavailable, self.redis.backend(), "acquire", message);
                Err(error.with_retry(backends::Retry::Ambiguous))
            }
        }
    }

    fn arguments(&self, limit: &Limit, request: Request) -> Result<Vec<u64>> {
        let now = self.now.as_ref().map(|now| now());
        let mut arguments = if limit.has_slots() {
            script::arguments_with_ids(limit, request, now, limit.part_ids())?
        } else {
            script::arguments(limit, request, now)?
        };

        if limit.name() != 0 {
            arguments[0] += 10 * (self.prefix.len() as u64 + 1);
        }
        Ok(arguments)
    }

    /// The name under which the state of `key` is stored.
    fn name(&self, key: &[u8], limit: &Limit) -> Vec<u8> {
        let mut name = Vec::with_capacity(2 * self.prefix.len() + key.len() + 19);
        self.write_name(&mut name, key, limit);
        name
    }

    /// Writes `rl:{rl:alice}`, followed by the name of the limit in hexadecimal digits, and by `+` if it has
    /// slots. Without a name it writes `rl:alice`, which is the format of releases without named limits. All
    /// are in the same slot of a cluster.
    fn write_name(&self, name: &mut Vec<u8>, key: &[u8], limit: &Limit) {
        name.clear();
        name.extend_from_slice(&self.prefix);

        if limit.name() == 0 {
            name.extend_from_slice(key);
            return;
        }

        name.push(b'{');
        name.extend_from_slice(&self.prefix);
        name.extend_from_slice(key);
        name.push(b'}');

        let digits = (0..16)
            .rev()
            .map(|place| b"0123456789abcdef"[(limit.name() >> (4 * place) & 15) as usize]);
        name.extend(digits);

        if limit.has_slots() {
            name.push(b'+');
        }
    }

    async fn run<T>(
        &self,
        op: &'static str,
        key: &[u8],
        limit: &Limit,
        request: Request,
        read: fn(&[i64]) -> Result<T>,
    ) -> Result<T> {
        let script = self.scripts.for_one(limit);
        let arguments = self.arguments(limit, request)?;
        let connection = self.redis.connection()?;
        let key = self.name(key, limit);

        let send = async |command: KeyedCommand| {
            let mut batch = Batch::with_capacity(1);
            batch.push_keyed(&command, &key);
            connection.send(op, &batch).await.pop().ok_or_else(unlike)?
        };

        let reply = match send(call("EVALSHA", &script.hash, &arguments)).await {
            Err(error) if is_unknown_script(&error) => send(call("EVAL", script.text, &arguments)).await,
            reply => reply,
        };
        parse(&reply?, read)
    }
}

fn call(name: &str, script: &str, arguments: &[u64]) -> KeyedCommand {
    let mut command = KeyedCommand::new([name, script, "1"]);
    for argument in arguments {
        command.number(*argument);
    }
    command
}

fn parse<T>(reply: &Reply, read: fn(&[i64]) -> Result<T>) -> Result<T> {
    match reply {
        Reply::Integers(integers) => read(integers),
        // No script replies with more integers than those variants hold.
        _ => Err(unlike()),
    }
}

/// The integers of a list, as a script replies them.
fn integers(value: &Value) -> Result<Vec<i64>> {
    let Value::Array(items) = value else {
        return Err(unlike());
    };

    let integers = items.iter().map(|item| match item {
        Value::Int(integer) => Some(*integer),
        _ => None,
    });
    integers.collect::<Option<_>>().ok_or_else(unlike)
}

/// Loads a script on every master. If that fails, the servers still answer that they do not know it.
async fn load(connection: &RedisConnection, text: &str) {
    let mut load = ::redis::cmd("SCRIPT");
    load.arg("LOAD").arg(text);
    let _ = load.query_async::<Value>(&mut connection.clone()).await;
}

#[cold]
fn unlike() -> Error {
    Error::new(
        ErrorKind::Corrupt,
        "redis",
        "acquire",
        "the reply of the script is not a list of integers",
    )
}

impl Store for RedisStore {
    fn capability(&self) -> Capability {
        Capability::new(self.redis.backend())
            .server_clock()
            .rolling_updates()
    }

    async fn ask(&self, key: &[u8], limit: &Limit, ask: Ask) -> Result<Answer> {
        let Some((wait, _)) = self.wait else {
            return self
                .run("acquire", key, limit, Request::Ask(ask), script::answer)
                .await;
        };

        let Acknowledged { answer, replicas } = self.ask_waiting(key, limit, ask, wait).await?;
        self.require_replicas(answer, replicas)
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        self.run(
            "refund",
            key,
            limit,
            Request::Refund { cost, taken_at },
            script::refunded,
        )
        .await
    }

    async fn health(&self) -> Result<()> {
        self.redis.health().await
    }

    async fn close(&self) -> Result<()> {
        self.redis.close().await;
        Ok(())
    }
}

impl AskMany for RedisStore {
    async fn ask_many(&self, limit: &Limit, asks: &[(&[u8], Ask)]) -> Vec<Result<Answer>> {
        let Ok(connection) = self.redis.connection() else {
            return asks.iter().map(|_| Err(closed(self.redis.backend()))).collect();
        };

        let shares_calls =
            asks.len() > 1 && !self.is_cluster() && self.probe.is_one_server(&connection, &self.prefix).await;

        match (self.wait, shares_calls) {
            (None, true) => many::ask(self, &connection, limit, asks).await,
            (None, false) => self.ask_each(&connection, limit, asks).await,
            (Some((wait, _)), true) => many::ask_waiting(self, limit, asks, wait).await,
            (Some(_), false) => self.ask_in_turn(limit, asks).await,
        }
    }
}

impl RedisStore {
    fn is_cluster(&self) -> bool {
        self.redis.backend() == "redis-cluster"
    }

    /// Makes one round trip per request.
    async fn ask_in_turn(&self, limit: &Limit, asks: &[(&[u8], Ask)]) -> Vec<Result<Answer>> {
        let mut answers = Vec::with_capacity(asks.len());
        for (key, ask) in asks {
            answers.push(self.ask(key, limit, *ask).await);
        }
        answers
    }

    /// Makes one call per request, all in one round trip.
    async fn ask_each(
        &self,
        connection: &RedisConnection,
        limit: &Limit,
        asks: &[(&[u8], Ask)],
    ) -> Vec<Result<Answer>> {
        let hash = &self.scripts.for_one(limit).hash;
        let mut batch = Batch::with_capacity(asks.len());
        let mut sent = Vec::with_capacity(asks.len());
        let mut refused = Vec::new();

        // Most requests in a batch are alike.
        let mut last: Option<(Ask, KeyedCommand)> = None;
        let mut name = Vec::new();
        for (place, (key, ask)) in asks.iter().enumerate() {
            let command = match &mut last {
                Some((last, command)) if last == ask => command,
                last => match self.arguments(limit, Request::Ask(*ask)) {
                    Ok(arguments) => &mut last.insert((*ask, call("EVALSHA", hash, &arguments))).1,
                    Err(error) => {
                        refused.push((place, error));
                        continue;
                    }
                },
            };

            self.write_name(&mut name, key, limit);
            batch.push_keyed(command, &name);
            sent.push((*key, *ask));
        }

        let replies = self.each(connection, limit, &batch, &sent).await;
        let mut answers: Vec<Result<Answer>> = replies
            .into_iter()
            .map(|reply| parse(&reply?, script::answer))
            .collect();

        for (place, error) in refused {
            answers.insert(place, Err(error));
        }
        answers
    }

    /// Sends `batch`, which contains the requests `sent`, and returns the replies. Servers that do not know
    /// the script receive it.
    async fn each(
        &self,
        connection: &RedisConnection,
        limit: &Limit,
        batch: &Batch,
        sent: &[(&[u8], Ask)],
    ) -> Vec<Result<Reply>> {
        let mut replies = connection.send("acquire", batch).await;
        // One server gets the script with the first request. A proxy may close the connection at
        // `SCRIPT LOAD`.
        let mut by_text = usize::from(!self.is_cluster());
        loop {
            let unknown: Vec<usize> = (0..replies.len())
                .filter(|place| replies[*place].as_ref().is_err_and(is_unknown_script))
                .collect();

            if unknown.is_empty() {
                return replies;
            }

            if by_text == 0 {
                // Load the script on every master at once, rather than sending the text with each request.
                load(connection, self.scripts.for_one(limit).text).await;
            }

            // A node that has just become a master, or is about to, receives the script with a request. The
            // number of these requests grows, so that the loop ends even if the scripts are flushed
            // meanwhile.
            let (first, rest) = unknown.split_at(by_text.min(unknown.len()));
            let mut texts = Batch::with_capacity(first.len());
            for (key, ask) in first.iter().map(|place| sent[*place]) {
                // These arguments were valid the first time.
                let arguments = self.arguments(limit, Request::Ask(ask)).unwrap_or_default();
                texts.push_keyed(
                    &call("EVAL", self.scripts.for_one(limit).text, &arguments),
                    &self.name(key, limit),
                );
            }

            for (places, batch) in [(first, texts), (rest, batch.select(rest))] {
                for (place, reply) in places.iter().zip(connection.send("acquire", &batch).await) {
                    replies[*place] = reply;
                }
            }

            by_text = (4 * by_text).max(1);
        }
    }
}

fn closed(backend: &'static str) -> Error {
    Error::new(ErrorKind::Closed, backend, "acquire", "the connection was closed")
}

backends::impl_debug!(RedisStore { redis });

backends::impl_debug!(Builder { wait });
