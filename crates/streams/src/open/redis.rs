//! Keeps the keys of streams on Redis apart.
//!
//! The hash of the stream `orders:0` has the same key as the partition 0 of the stream `orders`. Earlier
//! releases use these keys, so they stay, and the second of the two streams is refused.

use ::redis::{Value, cmd};
use backends::{
    Error, ErrorKind, Redis, Result, Retry,
    redis_1::{Batch, Reply},
};

/// The partitions of a stream that `open` creates.
const PARTITIONS: u32 = 16;

/// Checks that the stream `name` exists, or can be created without taking a key of another stream.
///
/// A stream that the user has no permission to read counts as absent.
pub(super) async fn check_separate(redis: &Redis, name: &str) -> Result<()> {
    let mut neighbours: Vec<String> = (0..PARTITIONS).map(|number| format!("{name}:{number}")).collect();
    if let Some((parent, number)) = name.rsplit_once(':')
        && (0..PARTITIONS).any(|partition| partition.to_string() == number)
    {
        neighbours.push(parent.to_owned());
    }

    if existing(redis, &[name.to_owned()]).await?.is_some() {
        return Ok(());
    }

    let Some(other) = existing(redis, &neighbours).await? else {
        return Ok(());
    };

    let text = format!("the stream {name} would share a key with the stream {other}: choose another name");
    Err(Error::new(ErrorKind::Conflict, redis.backend(), "open", text))
}

/// Returns the first of these streams that exists.
async fn existing<'a>(redis: &Redis, names: &'a [String]) -> Result<Option<&'a String>> {
    let mut batch = Batch::with_capacity(names.len());
    for name in names {
        batch.push(cmd("HGET").arg(format!("{{{name}}}:streams1")).arg("partitions"));
    }

    let replies = redis.connection()?.send("open", &batch).await;
    for (name, reply) in names.iter().zip(replies) {
        match reply {
            Ok(Reply::Value(Value::BulkString(_))) => return Ok(Some(name)),
            // A key of another type, or one without permission, is refused for good.
            Err(error) if error.retry() != Retry::Never => return Err(error.mark_idempotent()),
            _ => {}
        }
    }

    Ok(None)
}
