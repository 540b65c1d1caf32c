//! Counts the round trips of each operation, and compares them with the table in `docs/performance.md`.

use std::{collections::BTreeMap, error::Error, process::ExitCode};

use backends::Backend;
use cache::SimpleCache;
use cqrs::{Aggregate, Aggregates, Event, EventError, Kind};
use rate_limiter::RateLimiter;
use saga::{Call, Engine, HandlerResult, Saga, Step};
use streams::{Record, Stream as _};
use testkit::{Backend as Server, Failed, PostgresServer, RedisServer, RoundTrips, Test, Trials, tests};

const PAGE: &str = include_str!("../../../docs/performance.md");
const TABLE_HEAD: &str = "| round trips of | Redis | PostgreSQL |";
/// How often each operation is counted.
const CALLS: u32 = 8;

type Outcome = Result<(), Box<dyn Error>>;

fn main() -> ExitCode {
    let redis =
        tests![|test, program| testkit::block_on(test(program))?; redis_takes_the_documented_round_trips];
    let postgres =
        tests![|test, program| testkit::block_on(test(program))?; postgres_takes_the_documented_round_trips];

    let trials: Trials = redis
        .on(Server::Redis, Test::setup().at(RedisServer::find(Server::Redis)))
        .and(postgres.on(Server::Postgres, Test::setup().at(PostgresServer::find())))
        .into();
    trials.main()
}

async fn redis_takes_the_documented_round_trips(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let mut counts = Counts::new(RoundTrips::start(server.addr())?);
    let backend = Backend::open(&format!("redis://{}", counts.relay.addr())).await?;

    count_caches(&mut counts, &backend).await?;
    count_shared_patterns(&mut counts, &backend).await?;

    assert_eq!(counts.least, documented(0));
    Ok(())
}

async fn postgres_takes_the_documented_round_trips(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["fsync=off"], "host all all 127.0.0.1/32 trust")?;
    let mut counts = Counts::new(RoundTrips::start(server.addr())?);
    let backend = Backend::open(&format!("postgres://{}/postgres", counts.relay.addr())).await?;

    count_shared_patterns(&mut counts, &backend).await?;

    assert_eq!(counts.least, documented(1));
    Ok(())
}

/// The operations that have a count in this column of the table, from 0.
fn documented(column: usize) -> BTreeMap<&'static str, u32> {
    let table = PAGE.lines().skip_while(|line| *line != TABLE_HEAD);
    let rows = table.take_while(|line| line.starts_with('|'));

    rows.filter_map(|row| {
        let mut cells = row.split('|').skip(1).map(str::trim);
        Some((cells.next()?, cells.nth(column)?.parse().ok()?))
    })
    .collect()
}

struct Counts {
    relay: RoundTrips,
    least: BTreeMap<&'static str, u32>,
}

impl Counts {
    const fn new(relay: RoundTrips) -> Self {
        Self {
            relay,
            least: BTreeMap::new(),
        }
    }

    /// Calls `operation` with several keys, and records the least count. New connections, unknown scripts and
    /// work in the background only add round trips.
    async fn count<T, E: Into<Box<dyn Error>>>(
        &mut self,
        name: &'static str,
        operation: impl AsyncFn(&str) -> Result<T, E>,
    ) -> Outcome {
        let mut least = u32::MAX;
        for key in 0..CALLS {
            let before = self.relay.count();
            operation(&key.to_string()).await.map_err(Into::into)?;
            least = least.min(self.relay.count() - before);
        }

        self.least.insert(name, least);
        Ok(())
    }
}

async fn count_caches(counts: &mut Counts, backend: &Backend) -> Outcome {
    let cache: SimpleCache<String, u32> = SimpleCache::builder().open(backend, "simple").await?;
    let get_with = async |key: &str| cache.get_with(key, async { Ok::<_, backends::Error>(1) }).await;

    counts.count("`get_with`, a miss", &get_with).await?;
    counts.count("`get_with`, a hit", &get_with).await?;
    counts
        .count("`insert`", async |key| cache.insert(key.to_owned(), 2).await)
        .await?;
    counts
        .count("`invalidate`", async |key| cache.invalidate(key).await)
        .await?;

    let source = cache::ReadOnly::new(cache::Reads::Latest, |_: String| async {
        Ok(cache::Row::<String>::ABSENT)
    });
    let cache = cache::Cache::builder(source, cache::open(backend, "rows").await?).build()?;
    counts
        .count("`Cache::get`, a miss", async |key| {
            cache.get(&key.to_owned()).await
        })
        .await
}

/// Counts the operations of the patterns that both servers hold.
async fn count_shared_patterns(counts: &mut Counts, backend: &Backend) -> Outcome {
    let limiter = RateLimiter::open(backend, "api", "3/h").await?;
    let other_process = RateLimiter::open(backend, "api", "3/h").await?;
    let allow = async |key: &str| limiter.allow::<bool>(key).await;

    counts.count("`allow`, a new key", &allow).await?;
    counts
        .count("`allow`, a key that this process used last", &allow)
        .await?;
    counts
        .count("`allow`, a key that another process used last", async |key| {
            other_process.allow::<bool>(key).await
        })
        .await?;
    counts.count("`allow`, a denial", &allow).await?;

    let stream = streams::open(backend, "orders").await?;
    let append = async |key: &str| {
        stream
            .append_one(Record::new("order").with_key(key.to_owned()))
            .await
    };
    counts.count("an append to a stream", append).await?;

    let steps = ["reserve", "charge", "confirm"].map(|name| Step::new(name, succeed));
    let builder = Engine::builder(Saga::new(steps), (), saga::open(backend, "orders").await?);
    let engine = builder.manual_recovery().build()?;
    counts
        .count("a saga of three steps", async |key| engine.execute(key, 0).await)
        .await?;

    let counters = Aggregates::<Counter, _>::new(&cqrs::open(backend, "counters").await?);
    let command = async |key: &str| counters.execute(key, ()).await;
    counts
        .count("a command, on an aggregate that is not in memory", &command)
        .await?;
    counts.count("a command", &command).await
}

async fn succeed(_: &mut u32, _: &Call) -> HandlerResult {
    Ok(())
}

#[derive(Clone, Default)]
struct Counter;

struct Counted;

impl Aggregate for Counter {
    const CATEGORY: &'static str = "counter";
    type Command = ();
    type Event = Counted;
    type Error = &'static str;

    fn handle(&self, (): &()) -> Result<Vec<Counted>, &'static str> {
        Ok(vec![Counted])
    }

    fn apply(&mut self, _: &Counted) {}
}

impl Event for Counted {
    fn kind(&self) -> Kind {
        Kind::new("counted", 1)
    }

    fn encode(&self, _: &mut Vec<u8>) -> Result<(), EventError> {
        Ok(())
    }

    fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, EventError> {
        Ok(Self)
    }
}
