//! Compares publishing on a Redis server and on a cluster with redis-benchmark and a plain loop with the driver.

use std::{process::ExitCode, sync::Arc};

use backends::{Config, Redis};
use bench::{__private::format, BoxError, Machine};
use bytes::Bytes;
use clap::Parser;
use peers::server::{self, in_flight, redis_benchmark, row, timed};
use pubsub::{Bus, Message, RedisBus, Topic, backend::frame};

/// Compares publishing on a Redis with redis-benchmark and a bare redis-rs loop, and on a cluster with PUBLISH
#[derive(Parser)]
#[command(
    name = "pubsub_redis",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// The server
    #[arg(long, default_value = "redis://127.0.0.1:6379")]
    url: String,
    /// A node of the cluster
    #[arg(long, default_value = "redis-cluster://127.0.0.1:7000")]
    cluster: String,
    /// Messages of each subject in a round
    #[arg(long, default_value = "200k", value_parser = format::parse_count)]
    requests: u64,
    /// Messages in a batch, and in flight of the loops that send each alone
    #[arg(long, default_value_t = 64)]
    depth: u64,
    /// Batches in flight to the cluster
    #[arg(long, default_value_t = 16)]
    batches: u64,
    /// Interleaved rounds
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Bytes of a payload
    #[arg(long, default_value_t = 100)]
    payload: usize,
}

/// The targets for the throughput: of single messages relative to the plain loop, of batches relative to redis-benchmark, and of batches on a
/// cluster relative to `PUBLISH` there.
const BARE: f64 = 0.9;
const BENCHMARK: f64 = 0.7;
const CLUSTER: f64 = 8.0;
/// The number of first tokens, which determine how messages are spread over the cluster.
const TOPICS: u64 = 1_000;
const PREFIX: &str = "peers:";

fn main() -> ExitCode {
    server::main(run)
}

async fn run(args: &Args) -> Result<bool, BoxError> {
    let load = Machine::this().load.unwrap_or(f64::NAN);
    bench::print(&format!(
        "{} messages a round, {} rounds, {} at a time, {} bytes each; load average {load:.1}\n\n",
        args.requests, args.rounds, args.depth, args.payload
    ))?;
    let connect = async |url: &str| {
        let redis = Redis::connect(&Config::parse(url)?).await?;
        Ok::<_, BoxError>(RedisBus::with_prefix(redis, PREFIX)?)
    };
    let (bus, cluster) = (connect(&args.url).await?, connect(&args.cluster).await?);
    let bare = redis::Client::open(args.url.as_str())?
        .get_multiplexed_async_connection()
        .await?;
    let topics = (0..TOPICS)
        .map(|n| Topic::parse(&format!("topic{n:03}.x")))
        .collect::<Result<Vec<_>, _>>()?;
    let payload = Bytes::from(vec![b'x'; args.payload]);
    let message: Messages = Arc::new(move |n| Message::new(&topics[(n % TOPICS) as usize], payload.clone()));
    // All subjects send the same number of bytes.
    let bytes = "x".repeat(frame::len(&message(0)));
    let channel = format!("{PREFIX}topic000.x");

    let mut rounds = [const { Vec::new() }; 6];
    for round in 0..args.rounds {
        for turn in 0..6 {
            let subject = (round + turn) % 6;
            rounds[subject].push(match subject {
                0 => single(args, &bus, &message).await?,
                1 => bare_loop(args, &bare, &channel, &bytes).await?,
                2 => batches(args, 1, &bus, &message).await?,
                3 => {
                    let publish = ["PUBLISH", &channel, &bytes];
                    redis_benchmark(&args.url, args.requests, args.depth, 1, &publish)?.0
                }
                4 => batches(args, args.batches, &cluster, &message).await?,
                _ => {
                    let node = args.cluster.replace("redis-cluster://", "redis://");
                    let publish = ["PUBLISH", &channel, &bytes];
                    redis_benchmark(&node, args.requests / 8, args.depth, 1, &publish)?.0
                }
            });
        }
    }
    let [single, bare, many, benchmark, sharded, plain] = rounds;
    let single = row("publish, to a bare loop", &single, &bare, BARE)?;
    let many = row("publish_batch, to redis-benchmark", &many, &benchmark, BENCHMARK)?;
    let cluster = row("on a cluster, to PUBLISH there", &sharded, &plain, CLUSTER)?;
    Ok(single && many && cluster)
}

/// Returns the message with a number.
type Messages = Arc<dyn Fn(u64) -> Message + Send + Sync>;

async fn single(args: &Args, bus: &RedisBus, message: &Messages) -> Result<f64, BoxError> {
    let (each, bus, message) = (args.requests / args.depth, bus.clone(), Arc::clone(message));
    let publish = move |_| {
        let (bus, message) = (bus.clone(), message(0));
        async move { bus.publish(message).await }
    };
    timed(each * args.depth, in_flight(args.depth, each, publish)).await
}

async fn bare_loop(
    args: &Args,
    connection: &redis::aio::MultiplexedConnection,
    channel: &str,
    bytes: &str,
) -> Result<f64, BoxError> {
    let each = args.requests / args.depth;
    let (connection, channel, bytes) = (connection.clone(), channel.to_owned(), bytes.to_owned());
    let publish = move |_| {
        let mut connection = connection.clone();
        let mut publish = redis::cmd("PUBLISH");
        publish.arg(&channel).arg(&bytes);
        async move { publish.query_async::<u64>(&mut connection).await.map(drop) }
    };
    timed(each * args.depth, in_flight(args.depth, each, publish)).await
}

/// Publishes `at_once` batches concurrently. The messages use all topics in rotation.
async fn batches(args: &Args, at_once: u64, bus: &RedisBus, message: &Messages) -> Result<f64, BoxError> {
    let (depth, each) = (args.depth, args.requests / args.depth / at_once);
    let (bus, message) = (bus.clone(), Arc::clone(message));
    let publish = move |index: u64| {
        let bus = bus.clone();
        let batch = (index * depth..(index + 1) * depth).map(|n| message(n)).collect();
        async move {
            bus.publish_batch(batch)
                .await
                .into_iter()
                .collect::<Result<Vec<_>, _>>()
                .map(drop)
        }
    };
    timed(each * at_once * depth, in_flight(at_once, each, publish)).await
}
