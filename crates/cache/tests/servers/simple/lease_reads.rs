//! Leases that the read of a miss has taken.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use cache::{Backend, SimpleCache};
use testkit::{Backend as Server, Failed, RedisServer, Reply, Test, Trials, tests};
use tokio::{
    sync::oneshot,
    task::{JoinSet, block_in_place},
};

const KEY: &str = "ages/cache:ann";

pub(crate) fn trials() -> Trials {
    let own = tests![|test, program| testkit::block_on_cores(test(&RedisServer::builder(program).start()?))?;
        the_lease_of_a_read_expires_and_is_renewed_and_released,
        a_server_that_takes_no_writes_serves_hits,
        concurrent_misses_load_once_and_fill,
        processes_share_a_load_that_outlasts_its_first_lease,
        a_process_that_has_waited_in_vain_loads_once,
    ];

    own.on(Server::Redis, Test::setup().at(RedisServer::find(Server::Redis)))
        .on(
            Server::Valkey,
            Test::setup().at(RedisServer::find(Server::Valkey)),
        )
        .into()
}

async fn open(server: &RedisServer, load_timeout: Duration) -> Result<SimpleCache<String, u32>, Failed> {
    let backend = Backend::open(&server.url()).await?;
    Ok(SimpleCache::builder()
        .load_timeout(load_timeout)
        .open(&backend, "ages")
        .await?)
}

fn integer(server: &RedisServer, command: &str) -> Result<i64, Failed> {
    match server.command(&[command, KEY])? {
        Reply::Integer(number) => Ok(number),
        reply => Err(format!("{command}: {reply:?}").into()),
    }
}

async fn the_lease_of_a_read_expires_and_is_renewed_and_released(server: &RedisServer) -> Result<(), Failed> {
    let ages = open(server, Duration::from_secs(60)).await?;
    let (started, has_started) = oneshot::channel();
    let load = tokio::spawn(async move {
        let load = async {
            started.send(()).unwrap();
            pending().await
        };
        ages.get_or_insert_with("ann", load).await
    });
    has_started.await?;

    // The lease of a process that dies ends with the key.
    assert!((1..=3_000).contains(&integer(server, "PTTL")?));

    let first_expiry = integer(server, "PEXPIRETIME")?;
    let wait = Duration::from_secs(30);
    testkit::eventually(wait, "a renewal", || {
        integer(server, "PEXPIRETIME").unwrap() != first_expiry
    });
    let renewed_expiry = integer(server, "PEXPIRETIME")?;
    assert!(renewed_expiry > first_expiry, "the lease has expired");

    load.abort();
    testkit::eventually(wait, "the release", || integer(server, "EXISTS").unwrap() == 0);
    Ok(())
}

async fn a_server_that_takes_no_writes_serves_hits(server: &RedisServer) -> Result<(), Failed> {
    for setting in ["maxmemory", "min-replicas-to-write"] {
        let ages = open(server, Duration::from_secs(60)).await?;
        ages.insert("ann".to_owned(), 37).await?;
        server.command(&["CONFIG", "SET", setting, "1"])?;

        for _ in 0..3 {
            assert_eq!(ages.get_or_insert_with("ann", async { 0 }).await, 37, "{setting}");
        }
        assert_eq!(ages.stats().store_errors, 0, "{setting}");

        server.command(&["CONFIG", "SET", setting, "0"])?;
    }
    Ok(())
}

/// The caller whose read takes the lease need not be the one that loads.
async fn concurrent_misses_load_once_and_fill(server: &RedisServer) -> Result<(), Failed> {
    let ages = open(server, Duration::from_secs(60)).await?;

    for round in 1..=100 {
        // Reads of a key with a small value are not shared, so each tries to take the lease.
        ages.get("ann").await;
        server.command(&["DEL", KEY])?;

        let loads = Arc::new(AtomicU32::new(0));
        let mut callers = JoinSet::new();
        for _ in 0..6 {
            let ages = ages.clone();
            let loads = Arc::clone(&loads);
            let load = async move {
                loads.fetch_add(1, SeqCst);
                round
            };
            callers.spawn(async move { ages.get_or_insert_with("ann", load).await });
        }

        assert_eq!(callers.join_all().await, [round; 6]);
        assert_eq!((loads.load(SeqCst), ages.get("ann").await), (1, Some(round)));
    }
    Ok(())
}

/// Starts a load in another process, which returns 37 once the returned sender is dropped.
async fn start_load(server: &RedisServer) -> Result<oneshot::Sender<()>, Failed> {
    let ages = open(server, Duration::from_secs(60)).await?;
    let (started, has_started) = oneshot::channel();
    let (finish, may_finish) = oneshot::channel();

    tokio::spawn(async move {
        let load = async {
            started.send(()).unwrap();
            _ = may_finish.await;
            37
        };
        ages.get_or_insert_with("ann", load).await
    });

    has_started.await?;
    Ok(finish)
}

async fn processes_share_a_load_that_outlasts_its_first_lease(server: &RedisServer) -> Result<(), Failed> {
    let finish = start_load(server).await?;
    let ages = open(server, Duration::from_secs(60)).await?;
    let waiter = tokio::spawn(async move { ages.get_or_insert_with("ann", async { 0 }).await });

    // The end of the lease moves on by the time that has passed.
    let lease_end = || integer(server, "PEXPIRETIME").unwrap();
    let target = lease_end() + 3_500;
    block_in_place(|| testkit::eventually(Duration::from_secs(30), "renewals", || lease_end() >= target));

    drop(finish);
    assert_eq!(waiter.await?, 37);
    Ok(())
}

/// The time that the first caller has waited for another process does not count against its own load.
async fn a_process_that_has_waited_in_vain_loads_once(server: &RedisServer) -> Result<(), Failed> {
    let _hung = start_load(server).await?;
    let ages = open(server, Duration::from_millis(2_500)).await?;

    // A load lasts until the next renewal of the lease, about half a second.
    let load = async |age| {
        let lease_end = integer(server, "PEXPIRETIME").unwrap();
        while integer(server, "PEXPIRETIME").unwrap() == lease_end {
            tokio::task::yield_now().await;
        }
        age
    };

    let read = async |age| ages.get_or_insert_with("ann", load(age)).await;
    let (first, second) = tokio::join!(read(1), read(2));
    assert_eq!((first, ages.stats().loads), (second, 1));
    Ok(())
}
