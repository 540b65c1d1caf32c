//! Hosts that vanish without a reset, and names that lead to another server after a failover.

use std::time::Duration;

use backends::{__private::redis::slot_map_epoch, Config, Error, Redis, redis_1::Wait};
use testkit::{Failed, FaultProxy, RedisServer};
use tokio::time::{Instant, timeout};

use super::{
    LONG, cluster_of_one, connect, durable::durably, increment, look_again, meet, set, until, url, wait_for,
};

/// How long callers wait. It is far less than the request timeout.
const PATIENCE: Duration = Duration::from_millis(100);
const WAIT: Wait = Wait::for_replicas(0, Duration::from_millis(1));

/// Connects with a short request timeout. A busy machine may exceed it, so that is retried.
async fn connect_through(proxy: &FaultProxy) -> Result<Redis, Failed> {
    let config = Config::parse(&url("redis", proxy.addr()))?.request_timeout(Duration::from_millis(700));
    Ok(until(|| Redis::connect(&config)).await?)
}

/// Repeats a call, and gives it up early each time, until it succeeds.
async fn until_answered<T>(mut call: impl AsyncFnMut() -> Result<T, Error>) -> T {
    let deadline = Instant::now() + LONG;
    loop {
        if let Ok(Ok(value)) = timeout(PATIENCE, call()).await {
            return value;
        }
        assert!(Instant::now() < deadline, "the client is stuck");
        look_again().await;
    }
}

pub(crate) async fn impatient_callers_leave_a_vanished_host(program: &str) -> Result<(), Failed> {
    let old = RedisServer::builder(program).start()?;
    let new = RedisServer::builder(program).start()?;
    new.command(&["SET", "n", "100"])?;
    let proxy = FaultProxy::start(old.addr())?;
    let mut connection = connect_through(&proxy).await?.connection()?;

    proxy.redirect(new.addr());
    proxy.abandon();
    assert!(until_answered(async || increment(&mut connection, "n").await).await > 100);
    Ok(())
}

pub(crate) async fn a_connection_recovers_without_requests(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(server.addr())?;
    let mut connection = connect_through(&proxy).await?.connection()?;

    proxy.abandon();
    let before = proxy.traffic().connections;
    increment(&mut connection, "n").await.unwrap_err();

    wait_for("a new connection", || proxy.traffic().connections > before).await;
    until_answered(async || increment(&mut connection, "n").await).await;
    Ok(())
}

pub(crate) async fn durable_writes_leave_a_vanished_host(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(server.addr())?;
    let redis = connect_through(&proxy).await?;

    // These waits overlap, so each leaves a connection in the pool.
    let slow = || durably(&redis, "n", Wait::for_replicas(1, PATIENCE));
    until(|| async { tokio::try_join!(slow(), slow(), slow()) }).await?;

    // One call that is given up reveals the silence for all of them.
    proxy.abandon();
    let before = proxy.traffic().connections;
    assert!(timeout(PATIENCE, durably(&redis, "n", WAIT)).await.is_err());
    wait_for("a new connection", || proxy.traffic().connections > before).await;

    let dropped = proxy.traffic().dropped;
    until(|| durably(&redis, "n", WAIT)).await?;
    assert_eq!(proxy.traffic().dropped, dropped, "a silent connection was used");
    Ok(())
}

pub(crate) async fn durable_writes_leave_a_demoted_master(program: &str) -> Result<(), Failed> {
    let old = RedisServer::builder(program).start()?;
    let new = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(old.addr())?;
    let redis = connect(&url("redis", proxy.addr())).await?;
    durably(&redis, "n", WAIT).await?;

    // The old master keeps its connections, and for a while also its name.
    old.command(&["REPLICAOF", "127.0.0.1", &new.addr().port().to_string()])?;
    let before = proxy.traffic().connections;
    let start = Instant::now();
    for _ in 0..20 {
        durably(&redis, "n", WAIT).await.unwrap_err();
    }

    // A shared and a dedicated connection, at most every 0.8 s.
    let opened = u128::from(proxy.traffic().connections - before);
    assert!(
        opened <= 2 * (1 + start.elapsed().as_millis() / 800),
        "{opened} connections"
    );

    proxy.redirect(new.addr());
    until(|| durably(&redis, "n", WAIT)).await?;
    assert_eq!(new.command(&["GET", "n"])?.text(), "1");
    Ok(())
}

pub(crate) async fn health_fails_while_writes_are_refused(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let redis = connect(&server.url()).await?;

    for (fault, mend, cause) in [
        ("REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE", "is a replica"),
        (
            "CONFIG SET maxmemory 1",
            "CONFIG SET maxmemory 0",
            "out of memory",
        ),
        (
            "CONFIG SET min-replicas-to-write 1",
            "CONFIG SET min-replicas-to-write 0",
            "too few replicas",
        ),
    ] {
        server.command(&Vec::from_iter(fault.split(' ')))?;
        // The client may be one that only reads.
        redis.health_for_writes().await?;

        increment(&mut redis.connection()?, "n").await.unwrap_err();
        for _ in 0..2 {
            let error = redis.health_for_writes().await.unwrap_err();
            assert!(error.to_string().contains(cause), "{error}");
        }

        server.command(&Vec::from_iter(mend.split(' ')))?;
        redis.health_for_writes().await?;
    }
    Ok(())
}

pub(crate) async fn a_cluster_finds_the_successor_without_requests(program: &str) -> Result<(), Failed> {
    let (master, direct) = cluster_of_one(program).await?;
    let replica = RedisServer::builder(program).cluster_node(LONG).start()?;
    meet(&replica).exec_async(&mut direct.connection()?).await?;
    let id = master.command(&["CLUSTER", "MYID"])?.text();
    wait_for("the replica follows", || {
        replica.command(&["CLUSTER", "REPLICATE", &id]).is_ok()
    })
    .await;
    wait_for("the replica is linked", || replica.role().unwrap().is_linked).await;

    // From now on, clients reach the master through the proxy.
    let proxy = FaultProxy::start(master.addr())?;
    let port = proxy.addr().port().to_string();
    set(&mut direct.connection()?, "cluster-announce-port", &port).await?;

    let is_announced = || {
        replica
            .command(&["CLUSTER", "NODES"])
            .unwrap()
            .text()
            .contains(&format!(":{port}@"))
    };
    wait_for("the replica knows the port", is_announced).await;

    let seeds = format!(
        "redis-cluster://{},{}?timeout=700ms",
        proxy.addr(),
        replica.addr()
    );
    let config = Config::parse(&seeds)?;
    let redis = until(|| Redis::connect(&config)).await?;
    let mut connection = redis.connection()?;

    proxy.black_hole();
    master.freeze()?;
    replica.command(&["CLUSTER", "FAILOVER", "TAKEOVER"])?;
    let epoch = slot_map_epoch(&connection);
    assert!(timeout(PATIENCE, increment(&mut connection, "n")).await.is_err());

    wait_for("the slot map changes", || slot_map_epoch(&connection) > epoch).await;
    until(|| async { increment(&mut connection.clone(), "n").await }).await?;
    assert_eq!(replica.command(&["GET", "n"])?.text(), "1");
    Ok(())
}
