use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use backends::{
    Config, Error, ErrorKind, Redis, Retry, Subscription, SubscriptionEvent,
    redis_1::{Wait, redis_error},
};
use redis::{Script, cmd};
use testkit::{Failed, RedisCluster, RedisServer, Reply};
use tokio::time::{Instant, timeout};

use super::{
    LONG, increment, look_again,
    subscribe::{linked, lost},
    until,
};

/// A connection with a timeout that tolerates a slow machine.
pub(super) async fn patient(url: &str) -> Result<Redis, Error> {
    Redis::connect(&Config::parse(url)?.request_timeout(LONG)).await
}

/// The additions that callers were told to be successful.
#[derive(Default)]
struct Load {
    added: AtomicI64,
    stop: AtomicBool,
}

pub(crate) async fn a_slot_moves_under_load_without_an_error(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).replicas(1).start()?;
    let redis = Arc::new(patient(&cluster.url()).await?);
    let keys: Arc<Vec<String>> = Arc::new((0..60).map(|n| format!("{{moving}}:{n}")).collect());
    let load = Arc::new(Load::default());
    let mut workers = tokio::task::JoinSet::new();

    // Single commands, scripts with two keys, batches, durable writes, and transactions.
    for worker in 0..10 {
        let redis = Arc::clone(&redis);
        let keys = Arc::clone(&keys);
        let load = Arc::clone(&load);

        workers.spawn(async move {
            let mut connection = redis.connection()?;
            let both = Script::new("return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])");
            let fresh = Script::new("return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2]) + redis.call('DEL', KEYS[1], KEYS[2])");

            let mut turn = worker;
            while !load.stop.load(Ordering::Relaxed) {
                turn += 1;
                let key = &keys[turn % keys.len()];

                let added = match worker % 5 {
                    0 => increment(&mut connection, key).await.map(|_| 1)?,
                    1 => {
                        let script = both
                            .key(key)
                            .key(&keys[(turn + 17) % keys.len()])
                            .invoke_async::<i64>(&mut connection)
                            .await;
                        script.map_err(|error| redis_error("redis-cluster", "both", error)).map(|_| 2)?
                    }
                    2 if turn % 4 == 0 => {
                        // New keys, which are created by the node that imports their slot.
                        let one = format!("{{moving}}:new:{turn}");
let other = format!("{{moving}}:newer:{turn}");
                        let sum = fresh.key(one).key(other).invoke_async::<i64>(&mut connection).await;
                        assert_eq!(sum.map_err(|error| redis_error("redis-cluster", "fresh", error))?, 4);
                        0
                    }
                    2 => {
                        let batch: Vec<_> = (0..100)
                            .map(|n| {
                                let mut incr = cmd("INCR");
                                // Most commands use slots that do not move.
                                match n % 4 {
                                    0 => incr.arg(&keys[n % keys.len()]),
                                    _ => incr.arg(format!("staying:{n}")),
                                };

                                incr
                            })
                            .collect();

                        for result in connection.send_each("batch", &batch).await {
                            result?;
                        }
                        25
                    }
                    3 => {
                        let mut incr = cmd("INCR");
                        incr.arg(key);
                        redis
                            .durable("durable", &incr, Wait::for_replicas(1, Duration::from_millis(20)))
                            .await?;
                        1
                    }
                    _ => {
                        // The transaction fails as a whole while only some of its keys are there.
                        let mut both = redis::pipe();
                        both.atomic().incr(key, 1).incr(&keys[(turn + 29) % keys.len()], 1);

                        let transaction = || async {
                            let done = both.exec_async(&mut redis.connection()?).await;
                            done.map_err(|error| redis_error("redis-cluster", "both", error))
                        };

                        while let Err(error) = transaction().await {
                            assert_eq!(error.retry(), Retry::Safe, "{error:?}");
                            look_again().await;
                        }
                        2
                    }
                };

                load.added.fetch_add(added, Ordering::Relaxed);
            }

            Ok::<_, Failed>(())
        });
    }

    let moves = move || {
        let slot = cluster.slot("{moving}")?;
        let owner = cluster.first_master(slot);
        for round in 0..300 {
            cluster.move_slot(slot, (owner + round) % 3, (owner + round + 1) % 3)?;

            // On a busy machine, six moves can pass before a request meets a half-moved slot.
            if round >= 5 && cluster.errors("ASK")? > 0 && cluster.errors("TRYAGAIN")? > 0 {
                break;
            }
        }
        Ok::<_, std::io::Error>(cluster)
    };

    let moved = tokio::task::spawn_blocking(moves).await?;
    load.stop.store(true, Ordering::Relaxed);

    while let Some(worker) = workers.join_next().await {
        worker??;
    }

    let cluster = moved?;
    let mut connection = redis.connection()?;

    // On a busy machine, some keys may not have been used.
    let counts: Vec<Option<i64>> = cmd("MGET").arg(&*keys).query_async(&mut connection).await?;
    assert_eq!(
        counts.iter().flatten().sum::<i64>(),
        load.added.load(Ordering::Relaxed),
        "each happened once"
    );

    for code in ["MOVED", "ASK", "TRYAGAIN"] {
        assert!(cluster.errors(code)? > 0, "no {code} was met");
    }
    Ok(())
}

pub(crate) async fn a_promoted_replica_is_found(program: &str) -> Result<(), Failed> {
    let mut cluster = RedisCluster::builder(program).replicas(1).start()?;
    let redis = patient(&cluster.url()).await?;
    let mut connection = redis.connection()?;

    let keys: Vec<_> = (0..30).map(|n| format!("k{n}")).collect();
    for key in &keys {
        increment(&mut connection, key).await?;
    }

    cluster.set_node_timeout(Duration::from_secs(1))?;
    cluster.node_mut(1).kill()?;

    // In every slot, by single commands, batches and durable writes.
    for key in &keys {
        until(|| {
            let mut connection = connection.clone();
            async move { increment(&mut connection, key).await }
        })
        .await?;
    }

    let batch: Vec<_> = keys.iter().map(|key| cmd("INCR").arg(key).take()).collect();
    for result in connection.send_each("batch", &batch).await {
        result?;
    }

    for incr in &batch {
        redis
            .durable("durable", incr, Wait::for_replicas(0, Duration::from_millis(1)))
            .await?;
    }

    redis.health().await?;
    Ok(())
}

/// Turns an empty node into a cluster of its own, as if a node of another cluster had got its address.
async fn replace_by_stranger(node: &RedisServer) -> Result<(), Failed> {
    become_own_cluster(node).await?;
    drop_clients(node)
}

async fn become_own_cluster(node: &RedisServer) -> Result<(), Failed> {
    node.command(&["CLUSTER", "RESET", "HARD"])?;
    node.command(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;

    let deadline = Instant::now() + LONG;
    while !node
        .command(&["CLUSTER", "INFO"])?
        .text()
        .contains("cluster_state:ok")
    {
        assert!(Instant::now() < deadline, "the node does not serve its slots");
        look_again().await;
    }
    Ok(())
}

fn drop_clients(node: &RedisServer) -> Result<(), Failed> {
    node.command(&["CLIENT", "KILL", "TYPE", "normal"])?;
    node.command(&["CLIENT", "KILL", "TYPE", "pubsub"])?;
    Ok(())
}

pub(crate) async fn another_cluster_is_used_only_when_the_own_is_gone(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).masters(3).start()?;
    let redis = patient(&cluster.url()).await?;
    let connection = redis.connection()?;
    let write = || {
        let mut connection = connection.clone();
        async move { increment(&mut connection, "key").await }
    };
    let owner = cluster.first_master(cluster.slot("key")?);
    let [reused, remaining @ ..] = [0, 1, 2].map(|offset| cluster.node((owner + offset) % 3));

    for node in remaining {
        // Valkey fails a replaced node at once, and subscriptions avoid nodes whose cluster is down.
        node.command(&["CONFIG", "SET", "cluster-require-full-coverage", "no"])?;
        // A frozen node cannot tell the client of the change.
        node.freeze()?;
    }
    replace_by_stranger(reused).await?;

    // The first requests may still find the closed connection.
    let deadline = Instant::now() + LONG;
    while !write()
        .await
        .unwrap_err()
        .to_string()
        .contains("no longer a node")
    {
        assert!(Instant::now() < deadline, "no error has named the cause");
        look_again().await;
    }
    assert_eq!(reused.command(&["DBSIZE"])?.integer(), Some(0));
    for node in remaining {
        node.thaw()?;
    }

    // Subscriptions take the masters in turn.
    for _ in 0..3 {
        let mut subscription = redis.subscribe(&["news"], 10)?;
        until_linked(&mut subscription).await?;
        assert_eq!(subscribers(reused)?, 0);
    }

    // No known node is left, as when a cluster is built anew.
    for node in remaining {
        node.command(&["SHUTDOWN", "NOSAVE"]).ok();
    }
    assert_eq!(until(write).await?, 1);
    Ok(())
}

pub(crate) async fn another_cluster_is_not_used_while_the_own_is_broken(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).masters(3).start()?;
    let redis = patient(&cluster.url()).await?;
    let slot = cluster.slot("key")?;
    let owner = cluster.first_master(slot);
    let [reused, silent, broken] = [0, 1, 2].map(|offset| cluster.node((owner + offset) % 3));

    silent.freeze()?;
    broken.command(&["CLUSTER", "FLUSHSLOTS"])?;
    replace_by_stranger(reused).await?;

    fail_during_refreshes(&redis, broken).await?;
    assert_eq!(reused.command(&["DBSIZE"])?.integer(), Some(0));
    Ok(())
}

/// Checks that writes fail until `node` has been asked for two whole refreshes of the slot map.
async fn fail_during_refreshes(redis: &Redis, node: &RedisServer) -> Result<(), Failed> {
    // A refresh asks a node up to twice, so two have ended before the fifth request.
    let before = node.calls("cluster|info")?;
    let deadline = Instant::now() + 3 * LONG;
    while node.calls("cluster|info")? < before + 5 {
        assert!(Instant::now() < deadline, "the slot map is not refreshed");
        increment(&mut redis.connection()?, "key").await.unwrap_err();
        look_again().await;
    }
    Ok(())
}

async fn until_writes_fail_with(redis: &Redis, cause: &str) -> Result<(), Failed> {
    let deadline = Instant::now() + LONG;
    loop {
        let error = increment(&mut redis.connection()?, "key").await.unwrap_err();
        if error.to_string().contains(cause) {
            return Ok(());
        }
        assert!(Instant::now() < deadline, "{error}");
        look_again().await;
    }
}

pub(crate) async fn an_empty_node_at_a_known_address_is_not_used(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).masters(2).start()?;
    let redis = patient(&cluster.url()).await?;
    let owner = cluster.first_master(cluster.slot("key")?);
    let (reused, remaining) = (cluster.node(owner), cluster.node(1 - owner));

    // The other node is frozen, so that it cannot tell the client of the change.
    remaining.freeze()?;
    reused.command(&["CLUSTER", "RESET", "HARD"])?;
    drop_clients(reused)?;
    until_writes_fail_with(&redis, "knows of no slots").await?;

    remaining.thaw()?;
    until_writes_fail_with(&redis, "has lost the address").await?;

    become_own_cluster(reused).await?;
    fail_during_refreshes(&redis, remaining).await?;
    assert_eq!(reused.command(&["DBSIZE"])?.integer(), Some(0));
    Ok(())
}

pub(crate) async fn a_connected_node_does_not_lead_to_another_cluster(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).masters(2).start()?;
    let redis = patient(&cluster.url()).await?;
    let owner = cluster.first_master(cluster.slot("key")?);
    let (broken, moved) = (cluster.node(owner), cluster.node(1 - owner));

    // Only the node that has left reports a healthy cluster, and it keeps its connections.
    broken.command(&["CLUSTER", "FLUSHSLOTS"])?;
    become_own_cluster(moved).await?;

    fail_during_refreshes(&redis, broken).await?;
    assert_eq!(moved.command(&["DBSIZE"])?.integer(), Some(0));
    Ok(())
}

pub(crate) async fn a_restored_cluster_is_used_while_old_replicas_run(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).masters(2).replicas(1).start()?;
    let redis = patient(&cluster.url()).await?;
    let [first, second] = [0, 16_383].map(|slot| cluster.node(cluster.first_master(slot)));

    // The masters get new ids. The client learns from the replicas that the old ones are gone.
    for master in [first, second] {
        master.command(&["CLUSTER", "RESET", "HARD"])?;
        drop_clients(master)?;
    }
    until_writes_fail_with(&redis, "has lost the address").await?;

    first.command(&["CLUSTER", "ADDSLOTSRANGE", "0", "8191"])?;
    second.command(&["CLUSTER", "ADDSLOTSRANGE", "8192", "16383"])?;
    let port = second.addr().port().to_string();
    let bus_port = second.bus_port().ok_or("no bus")?.to_string();
    first.command(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus_port])?;

    until(|| async { increment(&mut redis.connection()?, "key").await }).await?;
    Ok(until(|| redis.health()).await?)
}

pub(crate) async fn a_subscription_leaves_a_node_that_has_lost_its_cluster(
    program: &str,
) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).start()?;
    let redis = patient(&cluster.url()).await?;
    let mut subscription = redis.subscribe(&["news"], 10)?;
    linked(&mut subscription).await?;

    // A node that gives up one of its slots reports that the cluster is down, and the others do not.
    let slot = [0, 8_000, 16_000]
        .into_iter()
        .find(|&slot| subscribers(cluster.node(cluster.first_master(slot))).is_ok_and(|count| count == 1))
        .ok_or("no node has the subscription")?;
    let home = cluster.node(cluster.first_master(slot));
    home.command(&["CLUSTER", "DELSLOTS", &slot.to_string()])?;

    assert_eq!(lost(&mut subscription).await?, ErrorKind::Unavailable);
    until_linked(&mut subscription).await?;
    assert_eq!(subscribers(home)?, 0);
    Ok(())
}

async fn until_linked(subscription: &mut Subscription) -> Result<(), Failed> {
    let events = async { while !matches!(subscription.next().await, Some(SubscriptionEvent::Subscribed)) {} };
    Ok(timeout(LONG, events).await?)
}

/// The subscribers of the channel `news` on one node.
fn subscribers(node: &RedisServer) -> Result<i64, Failed> {
    let reply = node.command(&["PUBSUB", "NUMSUB", "news"])?;
    let count = reply.items().get(1).and_then(Reply::integer);
    Ok(count.ok_or("no count")?)
}
