//! Many reads at once, which share commands.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{future::poll_fn, sync::Arc, task::Poll};

use cache::{Ack, Floor, Store};
use testkit::{Failed, RedisServer};
use tokio::task::JoinSet;

use super::faults::{LONG, Redis, connect, fill};

/// More than fit into one command.
const READS: usize = 300;

/// Starts the reads of all `keys` without yielding, drops every seventh, and returns the others by key.
async fn read_at_once(store: &Redis, keys: &[String]) -> Vec<(String, cache::Result<Option<String>>)> {
    let mut started = Vec::new();
    for key in keys {
        let mut read = Box::pin(store.get(key));
        let first_poll = poll_fn(|context| Poll::Ready(read.as_mut().poll(context))).await;
        started.push((key, first_poll, read));
    }

    let kept: Vec<_> = started
        .into_iter()
        .enumerate()
        .filter(|(index, _)| index % 7 != 1)
        .collect();

    let mut results = Vec::new();
    for (_, (key, first_poll, read)) in kept {
        let entry = match first_poll {
            Poll::Ready(entry) => entry,
            Poll::Pending => read.await,
        };
        results.push((
            key.clone(),
            entry.map(|entry| entry.and_then(|entry| entry.value)),
        ));
    }

    results
}

/// Stores entries whose values are their keys.
async fn put_keys(store: &Redis) -> Result<Vec<String>, Failed> {
    let keys: Vec<String> = (0..READS).map(|number| format!("k{number}")).collect();
    for key in &keys {
        store.put(key, fill(key, 1)).await?;
    }

    Ok(keys)
}

pub(crate) async fn concurrent_reads_share_commands(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let store = Redis::new(connect(&format!("redis://{}", server.addr())).await?);
    let keys = put_keys(&store).await?;

    for key in &keys[..20] {
        store.get(key).await?;
    }
    assert_eq!(server.calls("mget")?, 0, "a lone caller sends its own command");

    let gets_before = server.calls("get")?;
    for (key, value) in read_at_once(&store, &keys).await {
        assert_eq!(value?, Some(key));
    }

    let gets = server.calls("get")? - gets_before;
    let mgets = server.calls("mget")?;
    assert!(gets < READS / 2 && mgets > 0, "{gets} GET, {mgets} MGET");
    Ok(())
}

/// Returns how many bytes the server has sent.
async fn bytes_sent(redis: &backends::Redis) -> Result<usize, Failed> {
    let stats: String = redis::cmd("INFO")
        .arg("stats")
        .query_async(&mut redis.connection()?)
        .await?;
    let bytes = stats
        .lines()
        .find_map(|line| line.strip_prefix("total_net_output_bytes:"));
    Ok(bytes.ok_or("no counter")?.parse()?)
}

pub(crate) async fn concurrent_reads_of_a_large_value_fetch_it_twice(program: &str) -> Result<(), Failed> {
    const LEN: usize = 100_000;

    let server = RedisServer::builder(program).start()?;
    let redis = connect(&server.url()).await?;
    let store = Redis::new(redis.clone());
    let keys = vec!["large".to_owned(); READS];
    let large = "x".repeat(LEN);
    store.put(&keys[0], fill(&large, 1)).await?;

    let before = bytes_sent(&redis).await?;
    for (_, value) in read_at_once(&store, &keys).await {
        assert!(value?.as_ref() == Some(&large));
    }

    let copies = (bytes_sent(&redis).await? - before) / LEN;
    assert_eq!(copies, 2, "copies that the server has sent");

    // A read that is not polled holds up no other, and its older reply is not shared.
    let mut stalled = Box::pin(store.get(&keys[0]));
    let _ = poll_fn(|context| Poll::Ready(stalled.as_mut().poll(context))).await;
    store.put(&keys[0], fill("new", 2)).await?;
    assert_eq!(store.get(&keys[0]).await?.unwrap().value.as_deref(), Some("new"));
    Ok(())
}

/// One user may not run `MGET`. Another one may, but not read one of the keys.
pub(crate) async fn concurrent_reads_need_no_right_to_mget(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let mut keys = put_keys(&Redis::new(connect(&format!("redis://{}", server.addr())).await?)).await?;
    keys[100] = "forbidden".to_owned();

    for (user, right) in [("without", "-mget"), ("with", "+mget")] {
        server.command(&[
            "ACL",
            "SETUSER",
            user,
            "on",
            ">secret",
            "~cache:k*",
            "+ping",
            "+get",
            right,
        ])?;
        let store = Redis::new(connect(&format!("redis://{user}:secret@{}", server.addr())).await?);

        for _ in 0..2 {
            for (key, value) in read_at_once(&store, &keys).await {
                let expected = (key != "forbidden").then_some(Some(key));
                assert_eq!(value.ok(), expected, "{user}");
            }
        }
    }

    Ok(())
}

/// A missing key, a key of another type, a very long key and dropped reads affect no other read.
pub(crate) async fn concurrent_reads_get_their_own_entries(url: &str) -> Result<(), Failed> {
    let prefix = testkit::unique("concurrent");
    let redis = connect(url).await?;
    let mut connection = redis.connection()?;
    let store: Redis = Redis::builder().prefix(&prefix).build(redis);

    let list = format!("{prefix}:list");
    redis::cmd("RPUSH")
        .arg(&list)
        .arg("item")
        .exec_async(&mut connection)
        .await?;
    redis::cmd("EXPIRE")
        .arg(&list)
        .arg(600)
        .exec_async(&mut connection)
        .await?;

    let mut keys = put_keys(&store).await?;
    keys[100] = "missing".to_owned();
    keys[101] = "list".to_owned();
    keys[102] = "long".repeat(10_000);
    keys[103] = keys[104].clone();

    for (key, value) in read_at_once(&store, &keys).await {
        assert_eq!(value?, key.starts_with('k').then_some(key));
    }

    Ok(())
}

pub(crate) async fn concurrent_reads_see_earlier_writes(url: &str) -> Result<(), Failed> {
    let store: Redis = Redis::builder()
        .prefix(testkit::unique("concurrent"))
        .build(connect(url).await?);
    let store = Arc::new(store);

    let mut tasks = JoinSet::new();
    for task in 0..64 {
        tasks.spawn(write_and_read(Arc::clone(&store), format!("k{task}")));
    }

    for result in tasks.join_all().await {
        result?;
    }
    Ok(())
}

async fn write_and_read(store: Arc<Redis>, key: String) -> cache::Result<()> {
    for version in 1..=20 {
        let value = format!("{key} {version}");
        store.put(&key, fill(&value, version)).await?;
        assert_eq!(store.get(&key).await?.and_then(|entry| entry.value), Some(value));

        store.invalidate(&key, Floor::UNKNOWN, LONG, Ack::None).await?;
        assert_eq!(store.get(&key).await?, None);
    }

    Ok(())
}
