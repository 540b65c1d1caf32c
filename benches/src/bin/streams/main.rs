//! Compares how fast a consumer of a stream takes and acknowledges records with a *bare* loop, which does the
//! same with the driver alone.
//!
//! The consumer does extra work: it orders records by key, tracks ack timeouts and lost replies, and deletes
//! handled records.

use std::{
    process::ExitCode,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use backends::{Config, Redis, Scheme};
use bench::{__private::format, BoxError, Machine};
use clap::Parser;
use peers::server::{self, compare};

#[cfg(feature = "kafka")]
mod kafka;
mod memory;
mod ours;
mod redis;

/// Compares taking and acknowledging the records of a stream with a bare loop
#[derive(Parser)]
#[command(name = "streams", after_help = "Exit codes: 0 measured, 1 failed, 2 usage")]
struct Args {
    /// A Redis, a Redis Cluster or a Kafka [default: in memory]
    #[arg(long)]
    url: Option<String>,
    /// Records of each subject in a round, each with a key of its own
    #[arg(long, default_value = "100k", value_parser = positive_count)]
    records: u64,
    /// Records that the consumer fetches ahead
    #[arg(long, default_value_t = 4_096)]
    prefetch: usize,
    /// Bytes of a payload
    #[arg(long, default_value_t = 100)]
    payload: usize,
    /// Interleaved rounds
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// What a subject consumes in its turn.
#[derive(Clone, Copy)]
struct Load {
    records: u64,
    prefetch: usize,
    payload: usize,
}

const PARTITIONS: u32 = 16;
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

fn main() -> ExitCode {
    server::main(run)
}

async fn run(args: &Args) -> Result<bool, BoxError> {
    let load_average = Machine::this().load.unwrap_or(f64::NAN);
    bench::print(&format!(
        "{} records of {} bytes a round, {} rounds; load average {load_average:.1}\n\n",
        args.records, args.payload, args.rounds
    ))?;

    let rounds = args.rounds;
    let load = Load {
        records: args.records,
        prefetch: args.prefetch,
        payload: args.payload,
    };
    let Some(url) = &args.url else {
        let ours = async || turn(memory::consumer(load)).await;
        let bare = async || turn(memory::bare_loop(load)).await;
        return compare("consume, to a queue under a lock", rounds, None, ours, bare).await;
    };

    let config = Config::parse(url)?.request_timeout(REQUEST_TIMEOUT);
    match config.scheme() {
        Scheme::Redis | Scheme::RedisCluster => {
            let server = Redis::connect(&config).await?;
            let ours = async || turn(redis::consumer(server.clone(), load)).await;
            let bare = async || turn(redis::bare_loop(server.clone(), load)).await;
            compare("consume, to a bare XREADGROUP loop", rounds, None, ours, bare).await
        }
        #[cfg(feature = "kafka")]
        Scheme::Kafka => {
            let brokers = backends::Kafka::connect(&config).await?;
            let ours = async || turn(kafka::consumer(brokers.clone(), load)).await;
            let bare = async || turn(kafka::bare_loop(brokers.clone(), load)).await;
            compare("consume, to a bare poll loop", rounds, None, ours, bare).await
        }
        _ => Err(bench::Usage("--url takes a Redis, or a Kafka with the feature kafka".into()).into()),
    }
}

/// Runs a subject on the thread of the connections, as in a service. From any other thread, each batch would
/// have to move between CPUs.
async fn turn(
    subject: impl Future<Output = Result<f64, BoxError>> + Send + 'static,
) -> Result<f64, BoxError> {
    tokio::spawn(subject).await?
}

/// Returns a name that no stream has had, since brokers take a while to delete a topic.
fn new_name() -> String {
    static TURNS: AtomicU32 = AtomicU32::new(0);

    let turn = TURNS.fetch_add(1, Ordering::Relaxed);
    format!("peers-{:x}-{turn}", std::process::id())
}

fn positive_count(text: &str) -> Result<u64, String> {
    match format::parse_count(text)? {
        0 => Err("use at least 1".to_owned()),
        count => Ok(count),
    }
}
