//! Invalidations that wait for replicas or disks.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{sync::Arc, time::Duration};

use cache::{Ack, Cache, ErrorKind, Floor, Memory, Reads, Row, Source, SourceError, Store, Version};
use redis::cmd;
use testkit::{Failed, RedisServer};
use tokio::{task::JoinSet, time::Instant};

use super::faults::{LONG, Redis, connect, fill};

const ON_DISK: Ack = Ack::Fsync {
    local: true,
    replicas: 0,
};

const INVALIDATIONS: u64 = 1_000;
/// The number of connections that wait at the same time.
const TOGETHER: usize = 16;

/// Starts a master and a replica that has caught up.
async fn pair(program: &str, ack_timeout: Duration) -> Result<(RedisServer, RedisServer, Redis), Failed> {
    let master = RedisServer::builder(program).start()?;
    let replica = RedisServer::builder(program).replica_of(master.addr()).start()?;
    let raw = connect(&master.url()).await?;
    let mut connection = raw.connection()?;
    let deadline = Instant::now() + LONG;

    loop {
        let info: String = cmd("INFO")
            .arg("replication")
            .query_async(&mut connection)
            .await?;

        if info.contains("state=online") {
            break;
        }
        assert!(Instant::now() < deadline, "{info}");
    }

    let store = Redis::builder().ack_timeout(ack_timeout).build(raw);
    Ok((master, replica, store))
}

fn floor(version: u64) -> Floor {
    Floor::at(Version::new(version).unwrap())
}

pub(crate) async fn a_replica_acknowledges_an_invalidation(program: &str) -> Result<(), Failed> {
    let (_master, replica, store) = pair(program, LONG).await?;
    assert!(Store::capability(&store).supports(Ack::Replicas(1)));

    let key = "k".to_owned();
    store.put(&key, fill("v", 1)).await?;
    let acks = store.invalidate(&key, floor(1), LONG, Ack::Replicas(1)).await?;
    assert!(acks.replicas == 1 && acks.satisfy(Ack::Replicas(1)) && !acks.satisfy(Ack::Replicas(2)));

    let replica = Redis::new(connect(&replica.url()).await?);
    assert_eq!(replica.get(&key).await?, None, "it is gone there, too");

    assert_eq!(
        store.invalidate(&key, floor(1), LONG, Ack::None).await?.replicas,
        0,
        "not asked for"
    );

    Ok(())
}

#[expect(clippy::print_stdout, reason = "the figures are published")]
pub(crate) async fn a_frozen_replica_acknowledges_nothing(program: &str) -> Result<(), Failed> {
    let (master, replica, store) = pair(program, Duration::from_millis(2)).await?;
    let store = Arc::new(store);
    let key = |number: u64| format!("k{number}");

    for number in 0..INVALIDATIONS {
        store.put(&key(number), fill("v", 1)).await?;
    }

    replica.freeze()?;
    let mut tasks = JoinSet::new();
    let mut number = 0;

    let mut acked = Vec::new();
    while number < INVALIDATIONS || !tasks.is_empty() {
        while number < INVALIDATIONS && tasks.len() < TOGETHER {
            let store = Arc::clone(&store);
            let key = key(number);
            tasks.spawn(async move { store.invalidate(&key, floor(1), LONG, Ack::Replicas(1)).await });
            number += 1;
        }

        if let Some(acks) = tasks.join_next().await {
            acked.push(acks??.replicas);
        }
    }

    let false_acks = acked.iter().filter(|replicas| **replicas > 0).count();
    assert_eq!((false_acks, acked.len()), (0, 1_000));
    assert!(store.get(&key(7)).await?.is_none(), "the master has done it");

    // A connection pool would send the write on one connection, and `WAIT` on another that has written
    // nothing.
    let url = master.url();
    let mut idle = redis::Client::open(url)?.get_connection()?;

    let mut lies = 0;
    for number in 0..INVALIDATIONS {
        store.invalidate(&key(number), floor(2), LONG, Ack::None).await?;
        let replicas: u64 = cmd("WAIT").arg(1).arg(2).query(&mut idle)?;
        lies += replicas;
    }

    println!(
        "frozen replica: {false_acks} of 1000 acknowledged; by WAIT on an idle connection {lies} of 1000"
    );
    assert!(lies > 0, "then nothing was shown");
    replica.thaw()?;
    Ok(())
}

pub(crate) async fn an_acknowledgement_survives_a_flushed_script(program: &str) -> Result<(), Failed> {
    let (master, _replica, store) = pair(program, LONG).await?;
    let raw = connect(&master.url()).await?;
    let key = "k".to_owned();

    for version in 1..10 {
        store.put(&key, fill("v", version)).await?;
        cmd("SCRIPT")
            .arg("FLUSH")
            .query_async::<()>(&mut raw.connection()?)
            .await?;

        assert_eq!(
            store
                .invalidate(&key, floor(version), LONG, Ack::Replicas(1))
                .await?
                .replicas,
            1
        );

        assert_eq!(store.get(&key).await?, None);
    }

    store.close().await?;
    let error = store
        .invalidate(&key, floor(1), LONG, Ack::Replicas(1))
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Closed);
    Ok(())
}

#[derive(Debug)]
struct NoRows;

impl Source<String, String> for NoRows {
    fn reads(&self) -> Reads {
        Reads::Latest
    }

    async fn load(&self, _: &String) -> cache::Result<Row<String>> {
        Ok(Row::ABSENT)
    }

    async fn store(&self, _: &String, _: Option<&String>) -> Result<Floor, SourceError> {
        Ok(Floor::UNKNOWN)
    }
}

/// Starts a server with these settings, and tries to build a store on it that supports `Ack::Fsync`.
async fn with_fsync(
    program: &str,
    options: &str,
) -> Result<(RedisServer, Result<Redis, cache::Error>), Failed> {
    let builder = RedisServer::builder(program);
    let server = options
        .split(' ')
        .fold(builder, testkit::RedisBuilder::arg)
        .start()?;
    let built = Redis::builder()
        .build_with_fsync(connect(&server.url()).await?)
        .await;

    Ok((server, built))
}

pub(crate) async fn an_invalidation_is_on_disk(program: &str) -> Result<(), Failed> {
    let key = "k".to_owned();
    // With these settings, every server responds only after the data is on disk.
    let (always, store) = with_fsync(program, "--appendonly yes --appendfsync always").await?;
    let store = store?;
    assert!(Store::capability(&store).supports(ON_DISK));

    let acks = store.invalidate(&key, floor(1), LONG, ON_DISK).await?;
    assert!(acks.fsynced && acks.satisfy(ON_DISK));

    let cache = Cache::builder(NoRows, store)
        .ack(ON_DISK)
        .build::<String, String>()?;
    assert!(cache.write(&key, "v".to_owned()).await?.fsynced);

    // A store that was built without the probe does not claim to support `Ack::Fsync`.
    let store = Redis::new(connect(&always.url()).await?);
    assert!(!Store::capability(&store).supports(ON_DISK));

    let error = store.invalidate(&key, floor(1), LONG, ON_DISK).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);

    let error = Cache::builder(NoRows, store)
        .ack(ON_DISK)
        .build::<String, String>()
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("build_with_fsync"), "{error}");

    let memory = Memory::builder().max_capacity(1).build()?;
    let error = Cache::builder(NoRows, memory)
        .ack(ON_DISK)
        .build::<String, String>()
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Unsupported);
    Ok(())
}

pub(crate) async fn a_server_that_answers_before_its_disk_is_refused(program: &str) -> Result<(), Failed> {
    let (server, built) = with_fsync(program, "--appendonly yes --appendfsync everysec").await?;
    let raw = connect(&server.url()).await?;
    let info: String = cmd("INFO")
        .arg("server")
        .query_async(&mut raw.connection()?)
        .await?;

    if let Some((_, valkey)) = info.split_once("valkey_version:9.") {
        let error = built.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported);

        let message = error.to_string();
        let port = server.addr().port();
        let minor = valkey.lines().next().unwrap_or_default();
        assert!(
            message.contains(&format!("Valkey 9.{minor} at port {port}")),
            "{message}"
        );
        assert!(
            message.contains("before they are") && message.contains("trust_fsync"),
            "{message}"
        );
    } else {
        let acks = built?
            .invalidate(&"k".to_owned(), floor(1), LONG, ON_DISK)
            .await?;
        // The disk may take longer than the time limit for acknowledgements.
        assert_eq!(acks.satisfy(ON_DISK), acks.fsynced);
    }

    // If the user trusts the servers, there is no probe.
    let trusting = Redis::builder().trust_fsync();
    let trusting: Redis = trusting.build_with_fsync(raw).await?;
    assert!(Store::capability(&trusting).supports(ON_DISK));

    for (options, why) in [
        ("--appendonly no", "no append-only file"),
        ("--appendonly yes --appendfsync no", "never asks its disk"),
    ] {
        let (_server, built) = with_fsync(program, options).await?;
        let error = built.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        assert!(error.to_string().contains(why), "{error}");
    }

    Ok(())
}
