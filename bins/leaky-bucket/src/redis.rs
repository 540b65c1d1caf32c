//! A run on Redis or Redis Cluster, and a minimal loop for comparison.

use std::sync::Arc;

use backends::{Redis, redis_1::Batch};
use bench::ExitStatus;
use binkit::{Runtime, servers};
use redis::{Value, cmd};
use streams::{RedisStream, redis::RedisPermits};

use crate::{Args, bare, drive::measure};

const PARTITIONS: u32 = 16;
/// Number of entries that the minimal loop reads from a partition at once.
const READ_COUNT: usize = 256;

pub(crate) fn drive(args: &Args, runtime: &Runtime) -> anyhow::Result<ExitStatus> {
    let config = args.backend.config(args.url.as_deref())?;
    let name = servers::run_name("leaky-bucket");
    let redis = Arc::new(runtime.block_on(Redis::connect(&config))?);

    if args.compare {
        let args = args.clone();
        return bare::in_task(runtime, async move { compare(&args, &redis, &name).await });
    }

    let stream = runtime.block_on(RedisStream::open_with_partitions(
        Arc::clone(&redis),
        &name,
        PARTITIONS,
    ))?;
    let permits = RedisPermits::new(redis, &name)?;
    let status = measure(args, runtime, stream.clone(), permits, Vec::new());
    runtime.block_on(stream.remove())?;
    status
}

/// Alternates between this crate and a loop that only sends `XREADGROUP` and `XACK`.
async fn compare(args: &Args, redis: &Arc<Redis>, name: &str) -> anyhow::Result<ExitStatus> {
    let mut rounds = bare::Rounds::default();
    for round in 0..bare::ROUNDS {
        for is_bare in [false, true] {
            let name = format!("{name}:{round}:{is_bare}");
            let stream = RedisStream::open_with_partitions(Arc::clone(redis), &name, PARTITIONS).await?;
            let count = bare::fill(&stream, args).await?;

            let elapsed = if is_bare {
                bare_loop(redis, &name, count).await?
            } else {
                bare::consume(&stream, args, count, false).await?
            };

            rounds.add(is_bare, count, elapsed);
            stream.remove().await?;
        }
    }

    rounds.print("XREADGROUP and XACK alone, pipelined", args)
}

/// Reads `count` entries, and returns the seconds that it took. Each round trip acknowledges the entries of
/// the previous one, and reads from all partitions.
async fn bare_loop(redis: &Redis, name: &str, count: u64) -> anyhow::Result<f64> {
    let connection = redis.connection()?;
    // The keys under which `RedisStream` stores its partitions.
    let keys: Vec<String> = (0..PARTITIONS)
        .map(|number| format!("{{{name}:{number}}}:streams1"))
        .collect();
    let mut batch = Batch::default();
    for key in &keys {
        batch.push(cmd("XGROUP").arg("CREATE").arg(key).arg("bare").arg(0));
    }

    for reply in connection.send("bare", &batch).await {
        reply?;
    }

    let clock = bare::Stopwatch::start();
    let mut remaining = count;

    // The ids to acknowledge, by the index of their partition.
    let mut acks = Vec::<(usize, Vec<Vec<u8>>)>::new();
    while remaining > 0 || !acks.is_empty() {
        let mut batch = Batch::with_capacity(2 * keys.len());
        let acked = acks.len();

        for (index, ids) in acks.drain(..) {
            batch.push(cmd("XACK").arg(&keys[index]).arg("bare").arg(ids));
        }

        for key in keys.iter().filter(|_| remaining > 0) {
            let mut read = cmd("XREADGROUP");
            read.arg("GROUP")
                .arg("bare")
                .arg("one")
                .arg("COUNT")
                .arg(READ_COUNT)
                .arg("STREAMS")
                .arg(key)
                .arg(">");

            batch.push(&read);
        }

        let replies = connection.send("bare", &batch).await;
        // The replies to the `XACK`s come first, then one for each partition.
        for (index, reply) in replies.into_iter().skip(acked).enumerate() {
            let ids = ids(reply?.into_value());
            remaining -= ids.len() as u64;
            if !ids.is_empty() {
                acks.push((index, ids));
            }
        }
    }

    Ok(clock.seconds())
}

/// The ids in a reply to `XREADGROUP` for one stream, which is `[[key, [[id, fields], ..]]]`.
fn ids(reply: Value) -> Vec<Vec<u8>> {
    let stream = elements(Some(reply)).pop();
    let entries = elements(stream).pop();
    elements(entries).into_iter().filter_map(entry_id).collect()
}

fn entry_id(entry: Value) -> Option<Vec<u8>> {
    match elements(Some(entry)).into_iter().next() {
        Some(Value::BulkString(id)) => Some(id),
        _ => None,
    }
}

/// The elements of an array, and none for any other value.
fn elements(value: Option<Value>) -> Vec<Value> {
    match value {
        Some(Value::Array(elements)) => elements,
        _ => Vec::new(),
    }
}
