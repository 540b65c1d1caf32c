//! Limits in PostgreSQL. Feature `postgres`.
//!
//! Concurrent decisions are made together, by the rules of this crate. One round trip writes the new states
//! of the keys that no other process has changed since this one wrote them. The others are read first.
//! Neither waits for the disk. With [leases](crate::lease), most decisions are made in memory. The time is
//! that of the server.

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
    queue::{Full, Queue, Worker, abandoned},
    text::check_name,
    tokio_postgres_0_7::{Value, column, migration, tokio_postgres::types::Type},
};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{Answer, Ask, Capability, Limit, LimitState, Rule, State, Store, encoding, store::no_cost};

const BACKEND: &str = "postgres";
/// How often a decision is retried because another process came first.
const ATTEMPTS: u32 = 64;
/// Pauses between these attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));
/// The most decisions that are made together, and that wait for their turn.
const MOST: usize = 512;
const MOST_WAITING: usize = 65_536;
/// How many states a process remembers, and for how long it extrapolates the time of the server.
const MOST_KNOWN: usize = 65_536;
const TIME_LASTS: Duration = Duration::from_secs(1);
/// The longest key whose state is remembered, in bytes.
const MAX_KNOWN_KEY: usize = 2_400;
/// How often keys with a full quota are removed, in microseconds.
const SWEEP_EVERY: u64 = 60_000_000;

/// The table and its functions. Released entries never change.
const STEPS: &[&str] = &[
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
    queue: Queue<Pending>,
    /// What this process has written, each with its time.
    known: Mutex<HashMap<Key, (LimitState, u64)>>,
    /// The server's time, and when it came.
    time: Mutex<Option<(u64, Instant)>>,
    /// When the store was last swept.
    swept: AtomicU64,
}

/// A key, and the name of the limit.
type Key = (Vec<u8>, u64);

/// A decision that waits for its turn.
struct Pending {
    key: Key,
    limit: Limit,
    change: Change,
    attempts: u32,
    answer: oneshot::Sender<Result<Answer>>,
}

#[derive(Clone, Copy)]
enum Change {
    Ask(Ask),
    Refund { cost: u32, taken_at: u64 },
}

/// The state of a key, before and after the decisions.
struct KeyState {
    before: Option<Vec<u8>>,
    before_at: i64,
    state: LimitState,
    is_changed: bool,
    now: u64,
}

impl PostgresStore {
    /// Opens the store `name`, and creates its table if it does not exist. Stores of different names do not
    /// share quotas.
    ///
    /// # Errors
    ///
    /// `Invalid` if the name has characters other than letters, digits, dots, dashes, colons and underscores;
    /// the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn open(postgres: Postgres, name: &str) -> Result<Self> {
        check_name("a store", name).map_err(|text| Error::new(ErrorKind::Invalid, BACKEND, "open", text))?;
        postgres.migrate("rate_limiter", STEPS).await?;
        Ok(Self::with(postgres, name, None))
    }

    fn with(postgres: Postgres, name: &str, now: Option<Box<dyn Fn() -> u64 + Send + Sync>>) -> Self {
        Self(Arc::new(Inner {
            postgres,
            name: name.into(),
            now,
            queue: Queue::default(),
            known: Mutex::default(),
            time: Mutex::default(),
            swept: AtomicU64::new(0),
        }))
    }

    /// The SQL that creates the table and its functions in `schema`, by default `patterns`, for your own
    /// migrations.
    #[must_use]
    pub fn migration(schema: &str) -> String {
        migration(schema, "rate_limiter", STEPS)
    }

    /// Replaces the server's time, in microseconds, in tests.
    #[doc(hidden)]
    #[must_use]
    pub fn time(self, now: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self::with(self.0.postgres.clone(), &self.0.name, Some(Box::new(now)))
    }

    async fn change(&self, key: &[u8], limit: &Limit, change: Change) -> Result<Answer> {
        let (answer, answered) = oneshot::channel();
        let pending = Pending {
            key: (key.to_vec(), limit.stored_name()),
            limit: limit.clone(),
            change,
            attempts: 0,
            answer,
        };

        match self.0.queue.push(pending, MOST_WAITING) {
            Ok(Some(worker)) => _ = tokio::spawn(Arc::clone(&self.0).run(worker)),
            Ok(None) => {}
            Err(Full) => {
                let text = format!("{MOST_WAITING} decisions wait");
                return Err(Error::new(ErrorKind::Overloaded, BACKEND, "acquire", text));
            }
        }

        answered
            .await
            .unwrap_or_else(|_| Err(abandoned(BACKEND, "acquire")))
    }
}

impl Store for PostgresStore {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).server_clock().rolling_updates()
    }

    async fn ask(&self, key: &[u8], limit: &Limit, ask: Ask) -> Result<Answer> {
        if ask.cost() == 0 {
            return Err(no_cost(BACKEND));
        }
        self.change(key, limit, Change::Ask(ask)).await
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

impl Pending {
    /// Makes the decision, if the state of the key is there.
    fn apply(&self, states: &mut BTreeMap<Key, KeyState>) -> Option<Answer> {
        let key = states.get_mut(&self.key)?;
        let before = key.state.clone();
        let change = |state: &mut LimitState| self.change.apply(&self.limit, state, key.now);
        let answer = self.limit.change_stored(&mut key.state, key.now, change);
        key.is_changed |= key.state != before;
        Some(answer)
    }
}

impl Change {
    fn apply(self, limit: &Limit, state: &mut LimitState, now: u64) -> Answer {
        match self {
            Self::Ask(ask) => ask.answer(limit, state, now),
            Self::Refund { cost, taken_at } => {
                limit.refund(state, now, taken_at, cost);
                Answer {
                    decision: limit.peek(state, now, 1),
                    taken: 0,
                    at: now,
                }
            }
        }
    }
}

impl Inner {
    /// The states that this process has written, if it knows the time.
    fn recall(&self, jobs: &[Pending]) -> BTreeMap<Key, KeyState> {
        let now = match &self.now {
            Some(now) => now(),
            None => match *self.time.lock() {
                Some((time, since)) if since.elapsed() < TIME_LASTS => {
                    time.saturating_add(since.elapsed().as_micros() as u64)
                }
                _ => return BTreeMap::new(),
            },
        };

        let known = self.known.lock();
        let recall = |job: &Pending| {
            let (state, at) = known.get(&job.key)?;
            let before = Some(encoding::encode(state));
            let before_at = signed(*at);

            let state = KeyState {
                before,
                before_at,
                state: state.clone(),
                is_changed: false,
                now: now.max(*at),
            };
            Some((job.key.clone(), state))
        };

        jobs.iter().filter_map(recall).collect()
    }

    /// Reads the states of the keys.
    async fn read(&self, keys: BTreeSet<Key>) -> Result<BTreeMap<Key, KeyState>> {
        let mut states: BTreeMap<_, _> = keys.into_iter().map(|key| (key, None)).collect();
        let keys: Vec<&[u8]> = states.keys().map(|(key, _)| &key[..]).collect();
        let rules: Vec<i64> = states.keys().map(|(_, rule)| rule.cast_signed()).collect();

        let values: [Value<'_>; 3] = [
            (&&*self.name, Type::TEXT),
            (&keys, Type::BYTEA_ARRAY),
            (&rules, Type::INT8_ARRAY),
        ];

        let sql = "SELECT state, at, now FROM patterns.limits_read1($1, $2, $3)";
        let rows = self
            .postgres
            .query("acquire", sql, &values)
            .await
            .map_err(Error::of_read)?;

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
                        encoding::decode(bytes).ok_or_else(|| Error::unlike(BACKEND, "acquire"))?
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
            .ok_or_else(|| Error::unlike(BACKEND, "acquire"))
    }

    /// The same, but a named limit without a state begins with the one that release 0.1.0 has stored. That
    /// row stays as it is.
    async fn read_or_take_over(
        &self,
        keys: BTreeSet<Key>,
        jobs: &[Pending],
    ) -> Result<BTreeMap<Key, KeyState>> {
        let named = jobs
            .iter()
            .filter(|job| job.limit.has_slots() && keys.contains(&job.key));
        let former: BTreeMap<&Key, Key> = named
            .map(|job| (&job.key, (job.key.0.clone(), job.limit.name())))
            .collect();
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

        let list =
            |get: fn(&KeyState) -> i64| changed.iter().map(|(_, state)| get(state)).collect::<Vec<_>>();

        let keys: Vec<&[u8]> = changed.iter().map(|((key, _), _)| &key[..]).collect();
        let rules: Vec<i64> = changed.iter().map(|((_, rule), _)| rule.cast_signed()).collect();
        let after: Vec<Vec<u8>> = changed
            .iter()
            .map(|(_, state)| encoding::encode(&state.state))
            .collect();
        let before: Vec<Option<&[u8]>> = changed.iter().map(|(_, state)| state.before.as_deref()).collect();

        let values: [Value<'_>; 8] = [
            (&&*self.name, Type::TEXT),
            (&keys, Type::BYTEA_ARRAY),
            (&rules, Type::INT8_ARRAY),
            (&after, Type::BYTEA_ARRAY),
            (&list(|state| signed(state.now)), Type::INT8_ARRAY),
            (&list(|state| signed(state.state.fresh_at())), Type::INT8_ARRAY),
            (&before, Type::BYTEA_ARRAY),
            (&list(|state| state.before_at), Type::INT8_ARRAY),
        ];

        let sql = "SELECT patterns.limits_write1($1, $2, $3, $4, $5, $6, $7, $8)";
        let rows = self.postgres.query("acquire", sql, &values).await?;
        let written = rows
            .iter()
            .map(|row| column::<i32>("acquire", row, 0))
            .collect::<Result<Vec<_>>>()?;

        self.sweep(now);
        let mut known = self.known.lock();
        let mut lost = Vec::new();

        if known.len() + changed.len() > MOST_KNOWN {
            known.clear();
        }

        for (place, (key, state)) in (1..).zip(changed) {
            if written.binary_search(&place).is_ok() {
                if key.0.len() <= MAX_KNOWN_KEY {
                    known.insert(key, (state.state, state.now));
                }
            } else {
                known.remove(&key);
                lost.push(key);
            }
        }

        Ok(lost)
    }

    /// Removes keys with a full quota in the background, now and then.
    fn sweep(&self, now: u64) {
        let swept = self.swept.load(Ordering::Relaxed);
        let is_due = now >= swept.saturating_add(SWEEP_EVERY);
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
    async fn run(self: Arc<Self>, mut worker: Worker<Pending>) {
        let mut backoff = BACKOFF;
        while let Some(jobs) = worker.next_batch(|_| MOST) {
            let again = self.decide(jobs).await;
            if again.is_empty() {
                backoff = BACKOFF;
            } else {
                worker.put_back(again);
                sleep(backoff.pause()).await;
            }
        }
    }

    /// Makes decisions, and returns those for which another process came first.
    async fn decide(&self, jobs: Vec<Pending>) -> Vec<Pending> {
        let mut states = self.recall(&jobs);
        let mut answers: Vec<_> = jobs.iter().map(|job| job.apply(&mut states)).collect();

        // A decision that changes nothing is not confirmed by a write, so it needs the stored state.
        states.retain(|_, state| state.is_changed);

        let open: BTreeSet<Key> = jobs
            .iter()
            .map(|job| &job.key)
            .filter(|key| !states.contains_key(*key))
            .cloned()
            .collect();

        if !open.is_empty() {
            let mut read = match self.read_or_take_over(open, &jobs).await {
                Ok(read) => read,
                Err(error) => return fail(jobs, &error),
            };

            for (job, answer) in jobs.iter().zip(&mut answers) {
                *answer = job.apply(&mut read).or(*answer);
            }
            states.extend(read);
        }

        let lost = match self.write(states).await {
            Ok(lost) => lost,
            Err(error) => return fail(jobs, &error),
        };

        let mut again = Vec::new();
        for (mut job, answer) in jobs.into_iter().zip(answers) {
            if lost.binary_search(&job.key).is_err() {
                let _ = job
                    .answer
                    .send(answer.ok_or_else(|| Error::unlike(BACKEND, "acquire")));
            } else if job.attempts < ATTEMPTS {
                job.attempts += 1;
                again.push(job);
            } else {
                let text = format!("{ATTEMPTS} other decisions on the key came first");
                let _ = job
                    .answer
                    .send(Err(Error::new(ErrorKind::Conflict, BACKEND, "acquire", text)));
            }
        }

        again
    }
}

/// Answers all decisions with the same error.
fn fail(jobs: Vec<Pending>, error: &Error) -> Vec<Pending> {
    for job in jobs {
        let _ = job.answer.send(Err(error.for_another()));
    }
    Vec::new()
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

backends::impl_debug!(PostgresStore {
    name: 0.name,
    postgres: 0.postgres
});
