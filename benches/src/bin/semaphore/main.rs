//! Compares the pair of taking and releasing a permit with its peers.
//!
//! In memory, the peer is a map from keys to Tokio's semaphores, with our hash function. Unlike ours, it never removes a
//! key. On Redis, it is a plain loop with the driver, which makes two calls of our script for each pair.
//!
//! [`growth`] compares a request on a server with one for a tenth of the permits or waiters.

use std::{collections::HashMap, hint::black_box, process::ExitCode, sync::Arc};

use bench::{__private::format, BoxError, Machine};
use clap::Parser;
use parking_lot::Mutex;
use peers::server::{self, in_flight, timed};
use rate_limiter::{Backend, Refusal, Semaphore};
use redis::{RedisResult, aio::MultiplexedConnection};

mod growth;

/// Compares the semaphore with Tokio's behind a map of keys, and on a Redis with bare calls of its script
#[derive(Parser)]
#[command(
    name = "semaphore",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// The server
    #[arg(long, default_value = "redis://127.0.0.1:6379")]
    url: String,
    /// A PostgreSQL on which to measure the growth of requests too
    #[arg(long, value_name = "URL")]
    postgres: Option<String>,
    /// Pairs of each subject in a round on Redis; in memory, there are 100 times as many
    #[arg(long, default_value = "20k", value_parser = format::parse_count)]
    pairs: u64,
    /// Interleaved rounds
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// The targets for the throughput, relative to the peer.
const MEMORY_BAR: f64 = 0.75;
const REDIS_BAR: f64 = 0.8;

const KEYS: u64 = 1_000;
/// High enough that no task is denied.
const LIMIT: u32 = 256;
const NAME: &str = "peers";

const SCRIPT: &str = include_str!("../../../../crates/rate_limiter/src/semaphore/exchange.lua");
/// The actions of the script.
const LEAVE: u32 = 0;
const TAKE: u32 = 3;

fn main() -> ExitCode {
    server::main(run)
}

async fn run(args: &Args) -> Result<bool, BoxError> {
    let load = Machine::this().load.unwrap_or(f64::NAN);
    bench::print(&format!(
        "pairs of an acquire and a release on {KEYS} keys, ours and the peer's; load average {load:.1}\n"
    ))?;

    let keys: Keys = (0..KEYS).map(|index| format!("tenant-{index}")).collect();
    let mut met = in_memory(args, &keys, 0).await?;
    met &= in_memory(args, &keys, 20).await?;
    for tasks in [1, LIMIT.into()] {
        met &= on_redis(args, &keys, tasks).await?;
    }

    bench::print(
        "requests for one key whose permits are all taken, at the larger size and at the smaller one\n",
    )?;
    for url in [&args.url].into_iter().chain(&args.postgres) {
        met &= growth::measure(url, args.rounds).await?;
    }
    Ok(met)
}

type Keys = Arc<[String]>;

fn key(keys: &[String], index: u64) -> &str {
    &keys[(index.wrapping_mul(7_919) % KEYS) as usize]
}

/// Each key has this many `other_holders` throughout.
async fn in_memory(args: &Args, keys: &Keys, other_holders: u32) -> Result<bool, BoxError> {
    let pairs = 100 * args.pairs;
    let semaphore = Semaphore::open(&Backend::open("memory:").await?, NAME, LIMIT).await?;
    let map = TokioSemaphores::default();

    let mut held = Vec::new();
    for key in (0..other_holders).flat_map(|_| keys.iter()) {
        held.push((
            semaphore.try_acquire(key).await?,
            map.of(key).try_acquire_owned()?,
        ));
    }

    let ours = async || {
        for index in 0..pairs {
            drop(black_box(semaphore.try_acquire(key(keys, index)).await?));
        }
        Ok(())
    };
    let theirs = async || {
        for index in 0..pairs {
            drop(black_box(map.of(key(keys, index)).try_acquire_owned()?));
        }
        Ok(())
    };

    let what = format!("in memory, {other_holders} other holders, Tokio's behind a map");
    compare(args, &what, pairs, MEMORY_BAR, ours, theirs).await
}

#[derive(Default)]
struct TokioSemaphores(Mutex<HashMap<String, Arc<tokio::sync::Semaphore>, foldhash::fast::RandomState>>);

impl TokioSemaphores {
    fn of(&self, key: &str) -> Arc<tokio::sync::Semaphore> {
        let mut map = self.0.lock();
        if let Some(semaphore) = map.get(key) {
            return Arc::clone(semaphore);
        }

        let semaphore = Arc::new(tokio::sync::Semaphore::new(LIMIT as usize));
        map.insert(key.to_owned(), Arc::clone(&semaphore));
        semaphore
    }
}

async fn on_redis(args: &Args, keys: &Keys, tasks: u64) -> Result<bool, BoxError> {
    let each = args.pairs.div_ceil(tasks);
    let semaphore = Semaphore::open(&Backend::open(&args.url).await?, NAME, LIMIT).await?;

    let mut connection = redis::Client::open(args.url.as_str())?
        .get_multiplexed_async_connection()
        .await?;
    let hash: Arc<str> = redis::Script::new(SCRIPT)
        .load_async(&mut connection)
        .await?
        .into();

    let ours = async || {
        let (semaphore, keys) = (semaphore.clone(), Arc::clone(keys));
        let pair = move |index| {
            let (semaphore, keys) = (semaphore.clone(), Arc::clone(&keys));
            async move { Ok::<_, Refusal>(semaphore.try_acquire(key(&keys, index)).await?.release().await?) }
        };
        in_flight(tasks, each, pair).await
    };
    let theirs = async || {
        let shared = (connection.clone(), Arc::clone(&hash), Arc::clone(keys));
        let pair = move |index| {
            let (connection, hash, keys) = shared.clone();
            async move { bare_pair(connection, &hash, key(&keys, index), index.into()).await }
        };
        in_flight(tasks, each, pair).await
    };

    let what = format!("on Redis, {tasks} in flight, bare calls");
    compare(args, &what, each * tasks, REDIS_BAR, ours, theirs).await
}

async fn bare_pair(
    mut connection: MultiplexedConnection,
    hash: &str,
    key: &str,
    id: u128,
) -> RedisResult<()> {
    let key = format!("semaphore1:{NAME}:{key}");
    for action in [TAKE, LEAVE] {
        let mut command = redis::cmd("EVALSHA");
        command.arg(hash).arg(1).arg(&key);
        command
            .arg(action)
            .arg(&id.to_be_bytes()[..])
            .arg(LIMIT)
            .arg(10_000);
        command.exec_async(&mut connection).await?;
    }
    Ok(())
}

/// Times both subjects, each of which does `pairs` pairs, and prints their row.
async fn compare(
    args: &Args,
    what: &str,
    pairs: u64,
    bar: f64,
    ours: impl AsyncFn() -> Result<(), BoxError>,
    theirs: impl AsyncFn() -> Result<(), BoxError>,
) -> Result<bool, BoxError> {
    let our_rate = async || timed(pairs, ours()).await;
    let their_rate = async || timed(pairs, theirs()).await;
    server::compare(what, args.rounds, bar, our_rate, their_rate).await
}
