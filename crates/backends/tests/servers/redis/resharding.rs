//! A cluster that gains, loses and replaces masters while its clients stay connected.

use std::time::Duration;

use backends::{
    Channel, FsyncSupport, Redis, Retry,
    redis_1::{RedisConnection, Wait},
};
use redis::cmd;
use testkit::{Failed, FaultProxy, RedisCluster};
use tokio::{select, time::timeout};

use super::{
    LONG,
    channels::{Log, follow},
    cluster::patient,
    connect, increment, until, wait_for,
};

/// A key in the first third of the slots, and its slot.
const KEY: &str = "bar";
const SLOT: u16 = 5_061;

/// Each client is idle while the cluster changes, so no redirect tells it of the new master.
pub(crate) async fn calls_for_all_masters_follow_added_and_removed_ones(program: &str) -> Result<(), Failed> {
    const LIBRARY: &str = "#!lua name=shop\nredis.register_function('seven', function() return 7 end)";

    let mut cluster = RedisCluster::builder(program)
        .arg("--appendfsync")
        .arg("always")
        .start()?;
    let scanner = patient(&cluster.url()).await?;
    let prober = patient(&cluster.url()).await?;
    let mut loader = patient(&cluster.url()).await?.connection()?;
    increment(&mut loader, KEY).await?;

    let new = cluster.add_master()?;
    cluster
        .node(new)
        .command(&["CONFIG", "SET", "appendonly", "no"])?;
    cluster.move_slot(SLOT, 0, new)?;

    assert_eq!(count_keys(&scanner, KEY).await?, 1);
    assert_eq!(prober.probe_fsync().await?, FsyncSupport::NoAof);
    cmd("FUNCTION")
        .arg("LOAD")
        .arg(LIBRARY)
        .exec_async(&mut loader)
        .await?;
    assert_eq!(
        cluster.node(new).command(&["FCALL", "seven", "0"])?.integer(),
        Some(7)
    );

    cluster.move_slot(SLOT, new, 1)?;
    cluster.remove_master(new)?;
    assert_eq!(count_keys(&scanner, KEY).await?, 1);
    Ok(())
}

/// Nodes are dead, frozen or refuse to list the slots when a scan begins.
pub(crate) async fn a_scan_needs_only_the_master_that_it_is_reading(program: &str) -> Result<(), Failed> {
    let mut cluster = RedisCluster::builder(program).masters(2).replicas(1).start()?;
    cluster.set_node_timeout(10 * LONG)?;
    let redis = patient(&cluster.url()).await?;
    // This key is on the last master, which is scanned first.
    increment(&mut redis.connection()?, "foo").await?;
    cluster.node_mut(2).kill()?;
    cluster.node(3).freeze()?;

    cluster.node(0).freeze()?;
    cluster.node(1).freeze()?;
    let mut scan = redis.scan(b"").await?;
    cluster.node(1).thaw()?;
    assert_eq!(
        timeout(LONG / 2, scan.next()).await??,
        Some(vec![b"foo".to_vec()])
    );
    cluster.node(0).thaw()?;
    assert_eq!(scan.next().await?, None);

    for master in &cluster.nodes()[..2] {
        master.command(&["ACL", "SETUSER", "default", "-cluster|slots"])?;
    }
    assert_eq!(count_keys(&redis, "foo").await?, 1);
    Ok(())
}

/// A node's name and slot pass to another node, and the old node keeps its connections. The proxy stands for
/// the name.
pub(crate) async fn a_new_node_under_the_same_name_is_followed(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).masters(2).start()?;
    let name = FaultProxy::start(cluster.node(0).addr())?;
    announce(&cluster, 0, &name).await?;

    // Each kind of connection has its own client, so that none profits from the redirects of another.
    let mut single = patient(&cluster.url()).await?.connection()?;
    let batched = patient(&cluster.url()).await?.connection()?;
    let durable = patient(&cluster.url()).await?;
    let subscriber = patient(&cluster.url()).await?;
    let batch = [cmd("INCR").arg(KEY).take()];
    let mut write_thrice = async || {
        durable
            .durable(
                "durable",
                &batch[0],
                Wait::for_replicas(0, Duration::from_millis(1)),
            )
            .await?;
        batched.send_each("batch", &batch).await.remove(0)?;
        increment(&mut single, KEY).await
    };
    assert_eq!(write_thrice().await?, 3);

    // This channel stays on the old node, and so keeps the connection in use.
    let channels = subscriber.channels(Log::default())?;
    follow(&channels, &Channel::sharded("b"), 1).await?;

    name.redirect(cluster.node(1).addr());
    announce(&cluster, 1, &name).await?;
    cluster.move_slot(SLOT, 0, 1)?;
    cluster
        .node(0)
        .command(&["CONFIG", "SET", "cluster-announce-port", "0"])?;

    assert_eq!(write_thrice().await?, 6);
    let moved = Channel::sharded(KEY);
    until(|| follow(&channels, &moved, 2)).await?;
    Ok(())
}

/// One node has begun to migrate a slot, and the other does not import it yet, so each redirects to the other.
pub(crate) async fn redirects_are_followed_until_the_deadline(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).masters(2).start()?;
    let mut impatient = connect(&cluster.url()).await?.connection()?;
    let mut connection = patient(&cluster.url()).await?.connection()?;
    let set_slot = |node: usize, state| {
        let other = cluster.node(1 - node).command(&["CLUSTER", "MYID"])?.text();
        cluster
            .node(node)
            .command(&["CLUSTER", "SETSLOT", &SLOT.to_string(), state, &other])
    };

    set_slot(0, "MIGRATING")?;
    let mut replies = impatient.send_each("batch", &[cmd("INCR").arg(KEY).take()]).await;
    assert_eq!(replies.remove(0).unwrap_err().retry(), Retry::Safe);
    assert!(
        cluster.errors("ASK")? <= 5,
        "a batch gives up early, because other slots wait for it"
    );

    let error = cmd("INCR").arg(KEY).exec_async(&mut impatient).await.unwrap_err();
    assert_eq!(
        backends::redis_1::redis_error("redis-cluster", "increment", error).retry(),
        Retry::Safe
    );
    let redirects = cluster.errors("ASK")?;
    assert!(redirects < 1_000, "{redirects} redirects without a pause");

    let ids = client_ids(&mut connection).await?;
    let mut write = Box::pin(increment(&mut connection, KEY));
    select! {
        result = &mut write => return Err(format!("the write ended early: {result:?}").into()),
        () = wait_for("many redirects", || cluster.errors("ASK").unwrap() > redirects + 10) => {}
    }
    set_slot(1, "IMPORTING")?;
    assert_eq!(write.await?, 1);

    // A redirect to another node is no reason to reconnect.
    assert_eq!(client_ids(&mut connection).await?, ids);
    Ok(())
}

/// The ids of the connections to two masters, which take turns at commands without a key.
async fn client_ids(connection: &mut RedisConnection) -> Result<[u64; 2], Failed> {
    cmd("PING").exec_async(connection).await?;
    let mut ids = [0; 2];
    for id in &mut ids {
        *id = cmd("CLIENT").arg("ID").query_async(connection).await?;
    }
    Ok(ids)
}

async fn count_keys(redis: &Redis, prefix: &str) -> Result<usize, Failed> {
    let mut scan = redis.scan(prefix.as_bytes()).await?;
    let mut count = 0;
    while let Some(keys) = scan.next().await? {
        count += keys.len();
    }
    Ok(count)
}

/// Gives one of two nodes the address of `name`, and waits until the other knows.
async fn announce(cluster: &RedisCluster, node: usize, name: &FaultProxy) -> Result<(), Failed> {
    let port = name.addr().port().to_string();
    cluster
        .node(node)
        .command(&["CONFIG", "SET", "cluster-announce-port", &port])?;

    wait_for("the other node knows the port", || {
        let nodes = cluster
            .node(1 - node)
            .command(&["CLUSTER", "NODES"])
            .unwrap()
            .text();
        nodes
            .lines()
            .any(|line| !line.contains("myself") && line.contains(&format!(":{port}@")))
    })
    .await;
    Ok(())
}
