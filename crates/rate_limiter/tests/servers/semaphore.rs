//! The semaphore: its conformance suite, faults between it and its server, and processes that are killed and paused.

use std::{
    pin::{Pin, pin},
    task::{Context, Waker},
    time::Duration,
};

use rate_limiter::{Backend, Permit, Refusal, Semaphore};
use testkit::{Backend as Server, Failed, Suite, Test, Trials, unique};
use tokio::time::{interval, timeout};

mod conformance;
mod faults;
#[cfg(feature = "tower")]
mod layer;
mod postgres;
pub(crate) mod processes;
mod stored;

type Outcome<T = ()> = Result<T, Failed>;

const KEY: &str = "tenant-7";
/// The time for something that has to happen.
const DEADLINE: Duration = Duration::from_mins(1);
/// A lease that does not end during a test, so that a permit can only come back by its release.
const HOUR: Duration = Duration::from_hours(1);

pub(crate) fn trials() -> Trials {
    let mut trials = Trials::default();
    trials.add("conformance", conformance::trials());
    trials.add("faults", faults::trials());
    #[cfg(feature = "tower")]
    trials.add("layer", layer::trials());
    trials.add("postgres", postgres::trials());
    trials.add("processes", processes::trials());
    trials
}

/// Adds the trials on every server that can keep a semaphore.
fn on_all_servers(suite: Suite<Test>) -> Suite<Test> {
    suite
        .on(Server::Redis, Test::setup())
        .on(Server::Valkey, Test::setup())
        .on(Server::RedisCluster, Test::setup())
        .on_postgres("", Test::setup)
}

/// Adds the trials on one Redis and on PostgreSQL.
fn on_single_servers(suite: Suite<Test>) -> Suite<Test> {
    suite
        .on(Server::Redis, Test::setup())
        .on(Server::Postgres, Test::setup())
}

/// A semaphore with a name of its own.
struct Fixture {
    url: String,
    name: String,
    memory: Backend,
}

impl Fixture {
    fn new(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            name: unique("semaphore"),
            memory: backends::Storage::Memory.into(),
        }
    }

    /// Returns the backend as another process has it. In memory, there is only one process.
    async fn backend(&self) -> Outcome<Backend> {
        match &*self.url {
            "memory:" => Ok(self.memory.clone()),
            url => Ok(Backend::open(url).await?),
        }
    }

    /// Opens the semaphore as another process would.
    async fn process(&self, limit: u32) -> Outcome<Semaphore> {
        Ok(Semaphore::open(&self.backend().await?, &self.name, limit)
            .await?
            .lease(HOUR)?)
    }
}

async fn take(semaphore: &Semaphore, count: usize) -> Outcome<Vec<Permit>> {
    let mut permits = Vec::new();
    for _ in 0..count {
        permits.push(semaphore.try_acquire(KEY).await?);
    }
    Ok(permits)
}

/// Starts to wait for a permit, and returns the call.
fn start_waiting(
    semaphore: &Semaphore,
) -> Pin<Box<impl Future<Output = Result<Permit, Refusal>> + Send + use<>>> {
    let semaphore = semaphore.clone();
    let mut call = Box::pin(async move { semaphore.acquire(KEY, DEADLINE).await });
    assert!(!is_ready(call.as_mut()), "it did not wait");
    call
}

fn is_ready(future: impl Future) -> bool {
    pin!(future)
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_ready()
}

#[track_caller]
fn assert_denied(result: Result<Permit, Refusal>) {
    match result {
        Err(Refusal::Denied(denied)) => assert_eq!(denied.retry_after(), Duration::from_secs(1)),
        other => panic!("expected a denial, got {other:?}"),
    }
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) -> Outcome {
    let mut ticks = interval(Duration::from_millis(10));
    let polls = async {
        while !condition().await {
            ticks.tick().await;
        }
    };
    Ok(timeout(DEADLINE, polls)
        .await
        .map_err(|_| format!("{what}: still not so"))?)
}

async fn until_held(semaphore: &Semaphore, count: u32) -> Outcome {
    let has_count = async || semaphore.held(KEY).await.ok() == Some(count);
    until(&format!("{count} permits are held"), has_count).await
}
