//! Keeps the keys of streams on Redis apart.
//!
//! A stream uses these keys, where the braces are a hash tag of Redis Cluster:
//!
//! | key | holds |
//! |---|---|
//! | `{NAME}:streams1` | a Redis hash with the field `partitions`; it exists if the stream does |
//! | `{NAME:0}:streams1`, `{NAME:1}:streams1`, .. | the records of each partition |
//!
//! A name may contain colons. So `{orders:0}:streams1` is both the partition 0 of the stream `orders`, and
//! the Redis hash of the stream `orders:0`. The keys cannot change, because version 0.1.0 uses them.
//! Instead, whichever of the two streams would be created second is refused.

use ::redis::{Value, cmd};
use backends::{
    __private::{
        excerpt,
        redis::{Batch, Reply},
    },
    Error, ErrorKind, Redis, Result, Retry,
};

use crate::redis::PARTITIONS;

/// Checks that the stream `name` exists, or can be created without taking a key of another stream.
///
/// A stream that the user has no permission to read counts as absent.
pub(super) async fn check_separate(redis: &Redis, name: &str) -> Result<()> {
    // The neighbours are the streams that would share a key with this one. For `orders`, these are `orders:0`
    // to `orders:15`. For `orders:3`, they also include `orders`.
    let mut neighbours: Vec<String> = (0..PARTITIONS).map(|number| format!("{name}:{number}")).collect();
    if let Some((parent, number)) = name.rsplit_once(':')
        && (0..PARTITIONS).any(|partition| partition.to_string() == number)
    {
        neighbours.push(parent.to_owned());
    }

    // A stream that exists already is always opened.
    if existing(redis, &[name.to_owned()]).await?.is_some() {
        return Ok(());
    }

    let Some(other) = existing(redis, &neighbours).await? else {
        return Ok(());
    };

    let text = format!(
        "the stream {} would share a Redis key with the stream {}: choose another name",
        excerpt(name),
        excerpt(other)
    );
    Err(Error::new(ErrorKind::Conflict, redis.backend(), "open", text))
}

/// Returns the first of these streams that exists.
async fn existing<'a>(redis: &Redis, names: &'a [String]) -> Result<Option<&'a String>> {
    let mut batch = Batch::with_capacity(names.len());
    for name in names {
        // `{{` and `}}` are literal braces: the key is `{NAME}:streams1`.
        batch.push(cmd("HGET").arg(format!("{{{name}}}:streams1")).arg("partitions"));
    }

    let replies = redis.connection()?.send("open", &batch).await;
    for (name, reply) in names.iter().zip(replies) {
        match reply {
            Ok(Reply::Value(Value::BulkString(_))) => return Ok(Some(name)),
            // A transient error leaves the question open. The command only reads, so it is safe to repeat.
            Err(error) if error.retry() != Retry::Never => return Err(error.mark_idempotent()),
            // There is no such stream: the key is missing, or is a partition and so has another type. A key
            // that the user may not read also ends here.
            _ => {}
        }
    }

    Ok(None)
}
