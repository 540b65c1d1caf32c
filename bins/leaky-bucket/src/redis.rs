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
const COUNT: usize = 256;

pub(crate) fn drive(args: &Args, runtime: &Runtime) -> anyhow::Result<ExitStatus> {
    let config = args.backend.config(args.url.as_deref())?;
    let name = servers::run_name("leaky-bucket");
    let redis = Arc::new(runtime.block_on(Redis::connect(&config))?);

    if args.compare {
        let args = args.clone();
        return bare::in_task(runtime, async move { compare(&args, &redis, &name).await });
    }

    let stream = runtime.block_on(RedisStream::sized(Arc::clone(&redis), &name, PARTITIONS))?;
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
            let stream = RedisStream::sized(Arc::clone(redis), &name, PARTITIONS).await?;
            let count = bare::fill(&stream, args).await?;

            let took = if is_bare {
                loop_alone(redis, &name, count).await?
            } else {
                bare::ours(&stream, args, count, false).await?
            };

            rounds.add(is_bare, count, took);
            stream.remove().await?;
        }
    }

    rounds.print("XREADGROUP and XACK alone, pipelined", args)
}

/// Reads all partitions in one round trip, together with the acknowledgements of the previous entries.
async fn loop_alone(redis: &Redis, name: &str, count: u64) -> anyhow::Result<f64> {
    let connection = redis.connection()?;
    let keys: Vec<String> = (0..PARTITIONS)
        .map(|number| format!("{{{name}:{number}}}:streams1"))
        .collect();
    let mut batch = Batch::default();
    keys.iter()
        .for_each(|key| _ = batch.push(cmd("XGROUP").arg("CREATE").arg(key).arg("bare").arg(0)));

    connection
        .send("bare", &batch)
        .await
        .into_iter()
        .try_for_each(|made| made.map(drop))?;

    let clock = bare::Clock::start();
    let mut left = count;

    let mut acks = Vec::<(usize, Vec<Vec<u8>>)>::new();
    while left > 0 || !acks.is_empty() {
        let mut batch = Batch::with_capacity(2 * keys.len());
        let acked = acks.len();

        for (place, ids) in acks.drain(..) {
            batch.push(cmd("XACK").arg(&keys[place]).arg("bare").arg(ids));
        }

        for key in keys.iter().filter(|_| left > 0) {
            let mut read = cmd("XREADGROUP");
            read.arg("GROUP")
                .arg("bare")
                .arg("one")
                .arg("COUNT")
                .arg(COUNT)
                .arg("STREAMS")
                .arg(key)
                .arg(">");

            batch.push(&read);
        }

        for (place, reply) in connection
            .send("bare", &batch)
            .await
            .into_iter()
            .skip(acked)
            .enumerate()
        {
            let ids = ids(reply?.into_value());
            left -= ids.len() as u64;
            if !ids.is_empty() {
                acks.push((place, ids));
            }
        }
    }

    Ok(clock.seconds())
}

fn ids(reply: Value) -> Vec<Vec<u8>> {
    let list = |value: Option<Value>| {
        if let Some(Value::Array(list)) = value {
            list
        } else {
            Vec::new()
        }
    };

    let entries = list(list(list(Some(reply)).pop()).pop());
    let id = |entry| match list(Some(entry)).into_iter().next() {
        Some(Value::BulkString(id)) => Some(id),
        _ => None,
    };

    entries.into_iter().filter_map(id).collect()
}
