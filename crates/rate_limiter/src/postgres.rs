//! Limits in PostgreSQL. Feature `postgres`.
//!
//! Concurrent decisions enter a queue. One task takes them in batches, and applies the rules of this crate:
//!
//! 1. If this process has written the state of a key before, it decides on its cached copy.
//! 2. It reads the other keys, and those whose copy the decisions left unchanged, and decides on these.
//! 3. One statement writes all changed states, each only if its row is still the one that was decided on.
//! 4. Decisions on a key that another process has changed first are repeated.
//!
//! No statement waits for the disk. With [leases](crate::lease), most decisions are made in memory. The time
//! is that of the server.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{
    Backoff, Error, ErrorKind, Postgres, Result,
    queue::{Queue, Worker},
    text::check_name,
    tokio_postgres_0_7::{Value, column, migration, tokio_postgres::types::Type},
};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{
    Capability, Limit, LimitState, Request, Response, Rule, State, Store, encoding,
    limit::stored::UNNAMED,
    queue::{QueueFull, Queued, submit},
    store::no_cost,
};

const BACKEND: &str = "postgres";
/// How often a decision is retried because another process came first.
const MAX_ATTEMPTS: u32 = 64;
/// Pauses between these attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));
/// The maximum number of decisions that are made together.
const MAX_BATCH: usize = 512;
/// The maximum number of decisions that wait for their turn.
const QUEUE_CAPACITY: usize = 65_536;
/// The maximum number of states that a process caches.
const CACHE_CAPACITY: usize = 65_536;
/// For how long the time of the server is extrapolated from a reply.
const MAX_TIME_AGE: Duration = Duration::from_secs(1);
/// The longest key whose state is cached, in bytes.
const MAX_CACHED_KEY_LEN: usize = 2_400;
/// How often keys with a full quota are removed, in microseconds.
const SWEEP_INTERVAL: u64 = 60_000_000;

/// The table and its functions. Released entries never change.
const MIGRATIONS: &[&str] = &[
    include_str!("postgres/limits1.sql"),
    include_str!("postgres/limits2.sql"),
];

/// A store in PostgreSQL, with a row for each key. After a crash or a failover of the server, all keys have
/// their full quota.
///
/// ```no_run
/// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
/// use rate_limiter::{Limit, PostgresStore, RateLimiter};
///
/// let config = backends::Config::parse("postgres://10.0.0.1/shop")?;
/// let store = PostgresStore::open(backends::Postgres::connect(&config).await?, "api").await?;
/// let limiter = RateLimiter::new(store, Limit::token_bucket("100/s".parse()?)?);
/// assert!(limiter.allow("alice").await?);
/// # Ok(())
/// # }
/// ```
pub struct PostgresStore(Arc<Inner>);

struct Inner {
    postgres: Postgres,
    name: Box<str>,
    /// Replaces the server's time, in tests.
    now: Option<Box<dyn Fn() -> u64 + Send + Sync>>,
    queue: Queue<QueuedJob>,
    /// The states that this process has written, each with the time of the write.
    cache: Mutex<HashMap<Key, (LimitState, u64)>>,
    /// The server's time in its last reply, and when that was received.
    time: Mutex<Option<(u64, Instant)>>,
    /// When the rows of keys with a full quota were last deleted, in microseconds.
    swept: AtomicU64,
}

/// A key, and the hash of the name under which its limit is stored.
type Key = (Vec<u8>, u64);

/// A decision that waits for its turn.
struct Job {
    key: Key,
    limit: Limit,
    change: Change,
    attempts: u32,
}

type QueuedJob = Queued<Job>;

#[derive(Clone, Copy)]
enum Change {
    Decide(Request),
    Refund { cost: u32, taken_at: u64 },
}

/// The state of a key, before and after the decisions.
struct KeyState {
    /// The stored bytes; `None` without a row. The write succeeds only if the row still has them.
    before: Option<Vec<u8>>,
    /// When they were written, in microseconds.
    before_at: i64,
    state: LimitState,
    is_changed: bool,
    /// The time of the decisions, in microseconds.
    now: u64,
}

impl PostgresStore {
    /// Opens the store `name`, and creates its table if it does not exist. Stores of different names do not
    /// share quotas.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the name has characters other than letters, digits, dots,
    /// dashes, colons and underscores; the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn open(postgres: Postgres, name: &str) -> Result<Self> {
        check_name("a store", name).map_err(|text| Error::new(ErrorKind::Invalid, BACKEND, "open", text))?;
        postgres.migrate("rate_limiter", MIGRATIONS).await?;
        Ok(Self::with(postgres, name, None))
    }

    fn with(postgres: Postgres, name: &str, now: Option<Box<dyn Fn() -> u64 + Send + Sync>>) -> Self {
        Self(Arc::new(Inner {
            postgres,
            name: name.into(),
            now,
            queue: Queue::default(),
            cache: Mutex::default(),
            time: Mutex::default(),
            swept: AtomicU64::new(0),
        }))
    }

    /// The SQL that creates the table and its functions in `schema`, by default `patterns`, for your own
    /// migrations.
    #[must_use]
    pub fn migration(schema: &str) -> String {
        migration(schema, "rate_limiter", MIGRATIONS)
    }

    /// Replaces the server's time, in microseconds, in tests.
    #[doc(hidden)]
    #[must_use]
    pub fn time(self, now: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self::with(self.0.postgres.clone(), &self.0.name, Some(Box::new(now)))
    }

    async fn change(&self, key: &[u8], limit: &Limit, change: Change) -> Result<Response> {
        let job = Job {
            key: (key.to_vec(), limit.stored_name()),
            limit: limit.clone(),
            change,
            attempts: 0,
        };

        submit(BACKEND, job, |queued| self.enqueue(queued)).await
    }

    /// Adds a job to the queue, and starts the task that serves it unless that runs already.
    fn enqueue(&self, queued: QueuedJob) -> Result<(), QueueFull> {
        if let Some(worker) = self.0.queue.push(queued, QUEUE_CAPACITY).map_err(|_| QueueFull)? {
            tokio::spawn(Arc::clone(&self.0).run(worker));
        }
        Ok(())
    }
}

impl Store for PostgresStore {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).server_clock().rolling_updates()
    }

    async fn ask(&self, key: &[u8], limit: &Limit, request: Request) -> Result<Response> {
        if request.cost() == 0 {
            return Err(no_cost(BACKEND));
        }
        self.change(key, limit, Change::Decide(request)).await
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        if cost == 0 {
            return Err(no_cost(BACKEND));
        }
        self.change(key, limit, Change::Refund { cost, taken_at })
            .await
            .map(drop)
    }

    async fn health(&self) -> Result<()> {
        self.0.postgres.health().await
    }

    /// Closes the store's handle on the connection.
    async fn close(&self) -> Result<()> {
        self.0.postgres.close().await;
        Ok(())
    }
}

impl Job {
    /// Makes the decision, if `states` has the state of the key.
    fn apply(&self, states: &mut BTreeMap<Key, KeyState>) -> Option<Response> {
        let key = states.get_mut(&self.key)?;
        let before = key.state.clone();
        let change = |state: &mut LimitState| self.change.apply(&self.limit, state, key.now);
        let response = self.limit.change_stored(&mut key.state, key.now, change);
        key.is_changed |= key.state != before;
        Some(response)
    }
}

impl Change {
    fn apply(self, limit: &Limit, state: &mut LimitState, now: u64) -> Response {
        match self {
            Self::Decide(request) => request.apply(limit, state, now),
            Self::Refund { cost, taken_at } => {
                limit.refund(state, now, taken_at, cost);
                Response {
                    decision: limit.peek(state, now, 1),
                    taken: 0,
                    at: now,
                }
            }
        }
    }
}

impl Inner {
    /// The time of the server, extrapolated from its last reply; `None` if that is too old.
    fn estimated_now(&self) -> Option<u64> {
        if let Some(now) = &self.now {
            return Some(now());
        }

        let (time, received) = (*self.time.lock())?;
        let age = received.elapsed();
        (age < MAX_TIME_AGE).then(|| time.saturating_add(age.as_micros() as u64))
    }

    /// The states of the keys of `jobs` as this process wrote them last. Another one may have changed them.
    fn cached_states(&self, jobs: &[QueuedJob]) -> BTreeMap<Key, KeyState> {
        let mut states = BTreeMap::new();
        let Some(now) = self.estimated_now() else {
            return states;
        };

        let cache = self.cache.lock();
        for Queued { job, .. } in jobs {
            if let Some((state, written_at)) = cache.get(&job.key) {
                let state = KeyState {
                    before: Some(encoding::encode(state)),
                    before_at: signed(*written_at),
                    state: state.clone(),
                    is_changed: false,
                    now: now.max(*written_at),
                };
                states.insert(job.key.clone(), state);
            }
        }

        states
    }

    /// Reads the states of the keys.
    async fn read(&self, keys: BTreeSet<Key>) -> Result<BTreeMap<Key, KeyState>> {
        let mut states: BTreeMap<_, _> = keys.into_iter().map(|key| (key, None)).collect();
        let keys: Vec<&[u8]> = states.keys().map(|(key, _)| &key[..]).collect();
        let names: Vec<i64> = states.keys().map(|(_, name)| name.cast_signed()).collect();

        let values: [Value<'_>; 3] = [
            (&&*self.name, Type::TEXT),
            (&keys, Type::BYTEA_ARRAY),
            (&names, Type::INT8_ARRAY),
        ];

        let sql = "SELECT state, at, now FROM patterns.limits_read1($1, $2, $3)";
        let rows = self
            .postgres
            .query("acquire", sql, &values)
            .await
            .map_err(Error::mark_idempotent)?;

        for (state, row) in states.values_mut().zip(&rows) {
            let before: Option<Vec<u8>> = column("acquire", row, 0)?;
            let before_at = column::<Option<i64>>("acquire", row, 1)?.unwrap_or(0);

            let now = match &self.now {
                Some(now) => now(),
                None => column::<i64>("acquire", row, 2)?.unsigned_abs(),
            };

            *self.time.lock() = Some((now, Instant::now()));

            *state = Some(KeyState {
                state: match &before {
                    Some(bytes) => {
                        encoding::decode(bytes).ok_or_else(|| Error::unexpected_reply(BACKEND, "acquire"))?
                    }
                    None => LimitState::default(),
                },
                before,
                before_at,
                is_changed: false,
                // The time never goes back for a key.
                now: now.max(before_at.unsigned_abs()),
            });
        }

        let found = states.into_iter().map(|(key, state)| Some((key, state?)));
        found
            .collect::<Option<_>>()
            .ok_or_else(|| Error::unexpected_reply(BACKEND, "acquire"))
    }

    /// Reads the states of `keys`. A key without a row begins with the state that an earlier release has
    /// stored under the [former name](Limit::former_names) of its limit.
    async fn read_or_take_over(
        &self,
        keys: BTreeSet<Key>,
        jobs: &[QueuedJob],
    ) -> Result<BTreeMap<Key, KeyState>> {
        let mut former: BTreeMap<&Key, Key> = BTreeMap::new();
        for Queued { job, .. } in jobs {
            // This store has had names from its first release, so unnamed rows belong to other limits.
            let former_name = job.limit.former_names().find(|name| *name != UNNAMED);
            if let Some(name) = former_name
                && keys.contains(&job.key)
            {
                let (key, _) = &job.key;
                former.insert(&job.key, (key.clone(), name));
            }
        }

        let mut states = self
            .read(keys.iter().chain(former.values()).cloned().collect())
            .await?;

        for (key, former) in &former {
            let state = states
                .get(former)
                .map(|former| former.state.clone())
                .unwrap_or_default();

            if let Some(own) = states.get_mut(*key).filter(|own| own.before.is_none()) {
                own.state = state;
            }
        }

        states.retain(|key, _| keys.contains(key));
        Ok(states)
    }

    /// Writes the changed states, and returns the keys that another process has changed meanwhile.
    async fn write(&self, states: BTreeMap<Key, KeyState>) -> Result<Vec<Key>> {
        let changed: Vec<_> = states.into_iter().filter(|(_, state)| state.is_changed).collect();
        let Some(now) = changed.iter().map(|(_, state)| state.now).max() else {
            return Ok(Vec::new());
        };

        let column_of =
            |get: fn(&KeyState) -> i64| changed.iter().map(|(_, state)| get(state)).collect::<Vec<_>>();

        let keys: Vec<&[u8]> = changed.iter().map(|((key, _), _)| &key[..]).collect();
        let names: Vec<i64> = changed.iter().map(|((_, name), _)| name.cast_signed()).collect();
        let after: Vec<Vec<u8>> = changed
            .iter()
            .map(|(_, state)| encoding::encode(&state.state))
            .collect();
        let before: Vec<Option<&[u8]>> = changed.iter().map(|(_, state)| state.before.as_deref()).collect();

        let values: [Value<'_>; 8] = [
            (&&*self.name, Type::TEXT),
            (&keys, Type::BYTEA_ARRAY),
            (&names, Type::INT8_ARRAY),
            (&after, Type::BYTEA_ARRAY),
            (&column_of(|state| signed(state.now)), Type::INT8_ARRAY),
            (
                &column_of(|state| signed(state.state.fresh_at())),
                Type::INT8_ARRAY,
            ),
            (&before, Type::BYTEA_ARRAY),
            (&column_of(|state| state.before_at), Type::INT8_ARRAY),
        ];

        let sql = "SELECT patterns.limits_write1($1, $2, $3, $4, $5, $6, $7, $8)";
        let rows = self.postgres.query("acquire", sql, &values).await?;
        let written = rows
            .iter()
            .map(|row| column::<i32>("acquire", row, 0))
            .collect::<Result<Vec<_>>>()?;

        self.sweep(now);
        let mut cache = self.cache.lock();
        let mut conflicts = Vec::new();

        if cache.len() + changed.len() > CACHE_CAPACITY {
            cache.clear();
        }

        // The function returns the positions of the written keys in its arrays, counted from 1.
        for (position, (key, state)) in (1..).zip(changed) {
            if written.binary_search(&position).is_ok() {
                if key.0.len() <= MAX_CACHED_KEY_LEN {
                    cache.insert(key, (state.state, state.now));
                }
            } else {
                cache.remove(&key);
                conflicts.push(key);
            }
        }

        Ok(conflicts)
    }

    /// Removes keys with a full quota in the background, now and then.
    fn sweep(&self, now: u64) {
        let swept = self.swept.load(Ordering::Relaxed);
        let is_due = now >= swept.saturating_add(SWEEP_INTERVAL);
        if !is_due
            || self
                .swept
                .compare_exchange(swept, now, Ordering::Relaxed, Ordering::Relaxed)
                .is_err()
        {
            return;
        }

        let postgres = self.postgres.clone();
        let name = self.name.clone();

        tokio::spawn(async move {
            let delete = "DELETE FROM patterns.limits1 WHERE name = $1 AND fresh < $2";
            let swept = postgres
                .query(
                    "sweep",
                    delete,
                    &[(&&*name, Type::TEXT), (&signed(now), Type::INT8)],
                )
                .await;

            // The next sweep removes them, unless the cause lasts, such as a missing right.
            #[cfg(feature = "tracing")]
            if let Err(error) = &swept {
                tracing::warn!(store = &*name, %error, "the rows of idle keys were not deleted");
            }
            drop(swept);
        });
    }

    /// Makes decisions until none are left.
    async fn run(self: Arc<Self>, mut worker: Worker<QueuedJob>) {
        let mut backoff = BACKOFF;
        while let Some(jobs) = worker.next_batch(|_| MAX_BATCH) {
            let retries = self.decide(jobs).await;
            if retries.is_empty() {
                backoff = BACKOFF;
            } else {
                worker.put_back(retries);
                sleep(backoff.pause()).await;
            }
        }
    }

    /// Decides on `jobs` and replies to their callers. Returns the jobs that have to be repeated, because
    /// another process has changed their key first.
    async fn decide(&self, jobs: Vec<QueuedJob>) -> Vec<QueuedJob> {
        let (responses, conflicts) = match self.apply_and_write(&jobs).await {
            Ok(written) => written,
            Err(error) => {
                for queued in jobs {
                    let _ = queued.reply.send(Err(error.clone_without_source()));
                }
                return Vec::new();
            }
        };

        let mut retries = Vec::new();
        for (mut queued, response) in jobs.into_iter().zip(responses) {
            let result = if conflicts.binary_search(&queued.job.key).is_err() {
                response.ok_or_else(|| Error::unexpected_reply(BACKEND, "acquire"))
            } else if queued.job.attempts < MAX_ATTEMPTS {
                queued.job.attempts += 1;
                retries.push(queued);
                continue;
            } else {
                let message = format!("{MAX_ATTEMPTS} other decisions on the key came first");
                Err(Error::new(ErrorKind::Conflict, BACKEND, "acquire", message))
            };

            // A caller that is gone needs no result.
            let _ = queued.reply.send(result);
        }

        retries
    }

    /// Applies `jobs` to their states, and writes these. Returns the response of each job, and the sorted
    /// keys whose write has failed on a conflict.
    async fn apply_and_write(&self, jobs: &[QueuedJob]) -> Result<(Vec<Option<Response>>, Vec<Key>)> {
        let mut states = self.cached_states(jobs);
        let mut responses: Vec<_> = jobs.iter().map(|queued| queued.job.apply(&mut states)).collect();

        // A decision that changes nothing is not confirmed by a write, so it needs the stored state.
        states.retain(|_, state| state.is_changed);
        let keys = jobs.iter().map(|queued| &queued.job.key);
        let unread: BTreeSet<Key> = keys.filter(|key| !states.contains_key(*key)).cloned().collect();

        if !unread.is_empty() {
            let mut stored = self.read_or_take_over(unread, jobs).await?;
            for (queued, response) in jobs.iter().zip(&mut responses) {
                // A job whose key was not read keeps its response from the cached state.
                *response = queued.job.apply(&mut stored).or(*response);
            }
            states.extend(stored);
        }

        let conflicts = self.write(states).await?;
        Ok((responses, conflicts))
    }
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

backends::impl_debug!(PostgresStore {
    name: 0.name,
    postgres: 0.postgres
});
