//! The subjects on Redis. Each returns its records per second.

use backends::{
    Redis,
    redis_1::{Batch, RedisConnection},
};
use bench::BoxError;
use peers::server::timed;
use redis::{Cmd, Value, cmd};
use streams::RedisStream;

use crate::{Load, PARTITIONS, new_name, ours};

/// The consumer group of the bare loop.
const GROUP: &str = "bare";
/// Number of entries that the bare loop reads from a partition at once.
const READ_COUNT: usize = 256;

pub(crate) async fn consumer(redis: Redis, load: Load) -> Result<f64, BoxError> {
    let stream = RedisStream::open_with_partitions(redis, &new_name(), PARTITIONS).await?;
    ours::fill(&stream, load).await?;

    let per_second = ours::consume(ours::join(&stream, load).await?, load.records).await?;
    stream.remove().await?;
    Ok(per_second)
}

/// Only sends `XREADGROUP` and `XACK`.
pub(crate) async fn bare_loop(redis: Redis, load: Load) -> Result<f64, BoxError> {
    let name = new_name();
    let stream = RedisStream::open_with_partitions(redis.clone(), &name, PARTITIONS).await?;
    ours::fill(&stream, load).await?;

    let connection = redis.connection()?;
    // The keys under which `RedisStream` stores its partitions.
    let keys: Vec<String> = (0..PARTITIONS)
        .map(|partition| format!("{{{name}:{partition}}}:streams1"))
        .collect();

    let mut create_groups = Batch::default();
    for key in &keys {
        // With few records, a partition may have no entry, and so no key.
        create_groups.push(cmd("XGROUP").arg(&["CREATE", key, GROUP, "0", "MKSTREAM"]));
    }
    for reply in connection.send("bare", &create_groups).await {
        reply?;
    }

    let per_second = timed(load.records, read_all(&connection, &keys, load.records)).await?;
    stream.remove().await?;
    Ok(per_second)
}

/// Reads `count` entries. Each round trip acknowledges the entries of the previous one, and reads from all
/// partitions.
async fn read_all(connection: &RedisConnection, keys: &[String], count: u64) -> Result<(), BoxError> {
    let mut remaining = count;
    // The key of a partition, and the ids that were read from it.
    let mut unacked = Vec::<(&str, Vec<Vec<u8>>)>::new();

    while remaining > 0 || !unacked.is_empty() {
        let mut batch = Batch::with_capacity(2 * keys.len());
        let ack_commands = unacked.len();

        for (key, ids) in unacked.drain(..) {
            batch.push(cmd("XACK").arg(key).arg(GROUP).arg(ids));
        }
        if remaining > 0 {
            for key in keys {
                batch.push(&read_command(key));
            }
        }

        // The replies to the `XACK`s come first, then one for each partition.
        let replies = connection.send("bare", &batch).await;
        let read_replies = replies.into_iter().skip(ack_commands);

        for (key, reply) in keys.iter().zip(read_replies) {
            let ids = entry_ids(reply?.into_value());
            remaining -= ids.len() as u64;
            if !ids.is_empty() {
                unacked.push((key, ids));
            }
        }
    }

    Ok(())
}

/// Reads new entries of a partition.
fn read_command(key: &str) -> Cmd {
    const CONSUMER: &str = "one";

    let mut command = cmd("XREADGROUP");
    command.arg("GROUP").arg(GROUP).arg(CONSUMER);
    command.arg("COUNT").arg(READ_COUNT);
    command.arg("STREAMS").arg(key).arg(">");
    command
}

/// The ids in a reply to `XREADGROUP` for one stream, which is `[[key, [[id, fields], ..]]]`.
fn entry_ids(reply: Value) -> Vec<Vec<u8>> {
    // Each `pop` takes the last element: the only stream, and then its entries.
    let key_and_entries = elements(Some(reply)).pop();
    let entries = elements(key_and_entries).pop();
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
