//! A load generator, and helpers for the cases.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    io::Write as _,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::Retry;
use rate_limiter::{
    Decision, Limit, Store,
    backend::{Request, Response},
    redis::RedisStore,
};
use tokio::time::Instant;

pub(crate) type Outcome = Result<(), testkit::Failed>;

/// Long enough for any expected event.
pub(crate) const LONG: Duration = Duration::from_secs(20);

pub(crate) fn limit(quota: &str) -> Limit {
    Limit::token_bucket(quota.parse().unwrap()).unwrap()
}

/// A connection whose requests fail only if a server is unavailable, not if the machine is slow.
pub(crate) async fn redis(url: &str) -> Result<backends::Redis, testkit::Failed> {
    Ok(backends::Redis::connect(&backends::Config::parse(url)?).await?)
}

pub(crate) async fn connect(url: &str) -> Result<RedisStore, testkit::Failed> {
    Ok(RedisStore::new(redis(url).await?))
}

/// Takes all available tokens of `key`, and returns their number.
pub(crate) async fn granted(store: &impl Store, key: &[u8], limit: &Limit) -> u64 {
    let mut granted = 0;
    while store
        .decide(key, limit, Request::Take(1), None)
        .await
        .unwrap()
        .decision
        .is_allowed()
    {
        granted += 1;
    }

    granted
}

/// The number of taken tokens of a key, if its limit has one part and nothing has flowed in since.
pub(crate) async fn taken(store: &impl Store, key: &[u8], limit: &Limit) -> Result<u64, testkit::Failed> {
    let burst = limit.parts().next().map_or(0, |part| part.quota().burst());
    match store.decide(key, limit, Request::Peek(1), None).await?.decision {
        Decision::Allowed { remaining, .. } => Ok(burst - remaining - 1),
        _ => Ok(burst),
    }
}

/// Prints a figure for readers of the output.
pub(crate) fn tell(text: &str) {
    let _ = std::io::stderr().write_all(format!("{text}\n").as_bytes());
}

/// A short pause that leaves the CPU to others.
pub(crate) async fn moment() {
    let mut moments = tokio::time::interval(Duration::from_millis(2));
    moments.tick().await;
    moments.tick().await;
}

/// Number of tasks of a [`Load`], and so of concurrent requests.
pub(crate) const TASKS: u64 = 8;

/// Requests one token repeatedly until it is stopped.
pub(crate) struct Load {
    counts: Arc<Counts>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

#[derive(Default)]
struct Counts {
    stop: AtomicBool,
    granted: AtomicU64,
    denied: AtomicU64,
    /// Without those that may have been executed.
    failed: AtomicU64,
    ambiguous: AtomicU64,
    asked: AtomicU64,
    told: Mutex<Observed>,
}

/// The responses for keys that were requested once each.
#[derive(Clone, Default)]
pub(crate) struct Observed {
    /// A token was granted.
    pub(crate) granted: Vec<String>,
    /// The request failed and is safe to repeat, so nothing was taken.
    pub(crate) untouched: Vec<String>,
}

/// The next request of a [`Load`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    /// With the same key.
    Same,
    /// With the same key, until a request fails.
    UntilItFails,
    /// With another key each time.
    Distinct,
}

/// The results of all requests of a [`Load`].
pub(crate) struct Totals {
    pub(crate) granted: u64,
    pub(crate) denied: u64,
    pub(crate) failed: u64,
    /// Failed requests that may have been granted.
    pub(crate) ambiguous: u64,
    pub(crate) told: Observed,
}

impl Counts {
    fn count(&self, response: &Result<Response, backends::Error>) -> &AtomicU64 {
        match response {
            Ok(response) if response.decision.is_allowed() => &self.granted,
            Ok(_) => &self.denied,
            Err(error) if error.retry() == Retry::Ambiguous => &self.ambiguous,
            Err(_) => &self.failed,
        }
    }

    fn tell(&self, key: String, response: &Result<Response, backends::Error>) {
        let mut told = self.told.lock().unwrap();
        match response {
            Ok(response) if response.decision.is_allowed() => told.granted.push(key),
            Err(error) if error.retry() == Retry::Safe => told.untouched.push(key),
            Ok(_) | Err(_) => {}
        }
    }
}

impl Load {
    pub(crate) fn start(store: &Arc<RedisStore>, key: &'static str, limit: &Limit) -> Self {
        Self::spawn(store, key, limit, Way::Same)
    }

    /// Starts the load as [`start`](Self::start) does, but a task ends when a request fails, so that no later
    /// grant goes unnoticed.
    pub(crate) fn start_until_it_fails(store: &Arc<RedisStore>, key: &'static str, limit: &Limit) -> Self {
        Self::spawn(store, key, limit, Way::UntilItFails)
    }

    /// Requests one token from each of many keys, which begin with `key`.
    pub(crate) fn start_distinct(store: &Arc<RedisStore>, key: &'static str, limit: &Limit) -> Self {
        Self::spawn(store, key, limit, Way::Distinct)
    }

    fn spawn(store: &Arc<RedisStore>, key: &'static str, limit: &Limit, way: Way) -> Self {
        let counts = Arc::<Counts>::default();
        let task = |_| {
            let store = Arc::clone(store);
            let limit = limit.clone();
            let counts = Arc::clone(&counts);

            tokio::spawn(async move {
                while !counts.stop.load(Ordering::Relaxed) {
                    let key = match way {
                        Way::Same | Way::UntilItFails => key.to_owned(),
                        Way::Distinct => format!("{key}:{}", counts.asked.fetch_add(1, Ordering::Relaxed)),
                    };

                    let response = store.decide(key.as_bytes(), &limit, Request::Take(1), None).await;
                    counts.count(&response).fetch_add(1, Ordering::Relaxed);

                    if way == Way::Distinct {
                        counts.tell(key, &response);
                    }

                    if response.is_err() && way == Way::UntilItFails {
                        return;
                    }

                    if response.is_err() {
                        moment().await;
                    }
                }
            })
        };

        let tasks = (0..TASKS).map(task).collect();
        Self { counts, tasks }
    }

    pub(crate) fn granted(&self) -> u64 {
        self.counts.granted.load(Ordering::Relaxed)
    }

    pub(crate) fn denied(&self) -> u64 {
        self.counts.denied.load(Ordering::Relaxed)
    }

    pub(crate) fn failed(&self) -> u64 {
        self.counts.failed.load(Ordering::Relaxed) + self.counts.ambiguous.load(Ordering::Relaxed)
    }

    /// Returns how many requests of [`start_distinct`](Self::start_distinct) have no response yet.
    pub(crate) fn waiting(&self) -> u64 {
        let answered = self.granted() + self.denied() + self.failed();
        self.counts.asked.load(Ordering::Relaxed).saturating_sub(answered)
    }

    /// Waits until `condition` holds while the load continues.
    pub(crate) async fn until(&self, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + LONG;
        while !condition(self) {
            let granted = self.granted();
            let denied = self.denied();
            let failed = self.failed();
            assert!(
                Instant::now() < deadline,
                "{granted} granted, {denied} denied, {failed} failed"
            );
            moment().await;
        }
    }

    /// Stops the load, and returns the results of all requests.
    pub(crate) async fn stop(self) -> Totals {
        self.counts.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }

        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Totals {
            granted: of(&self.counts.granted),
            denied: of(&self.counts.denied),
            failed: of(&self.counts.failed) + of(&self.counts.ambiguous),
            ambiguous: of(&self.counts.ambiguous),
            told: self.counts.told.lock().unwrap().clone(),
        }
    }
}
