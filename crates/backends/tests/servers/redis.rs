#![expect(clippy::unwrap_used, reason = "a test fails by a panic")]

use std::{net::SocketAddr, time::Duration};

use backends::{
    Config, Error, ErrorKind, Redis, Retry,
    redis_1::{RedisConnection, redis_error},
};
use redis::{Script, Value, aio::ConnectionLike, cmd};
use testkit::{Direction, Failed, FaultProxy, RedisServer, eventually, fast_forward, unique};
use tokio::time::Instant;

pub(crate) mod channels;
pub(crate) mod cluster;
pub(crate) mod durable;
pub(crate) mod fsync;
pub(crate) mod handles;
pub(crate) mod ordinary;
pub(crate) mod outage;
pub(crate) mod resharding;
pub(crate) mod sentinel;
pub(crate) mod subscribe;
#[cfg(feature = "redis-tls")]
pub(crate) mod tls;
pub(crate) mod vanished;

/// Long enough for any expected event.
const LONG: Duration = Duration::from_secs(20);

async fn connect(url: &str) -> Result<Redis, Error> {
    Redis::connect(&Config::parse(url)?.request_timeout(Duration::from_secs(5))).await
}

pub(crate) async fn health_answers(url: &str) -> Result<(), Failed> {
    let redis = connect(url).await?;
    redis.health().await?;
    redis.close().await;
    assert_eq!(redis.health().await.unwrap_err().kind(), ErrorKind::Closed);
    assert!(redis.connection().is_err());
    Ok(())
}

pub(crate) async fn a_script_runs(url: &str) -> Result<(), Failed> {
    let redis = connect(url).await?;
    let mut connection = redis.connection()?;

    // The comment makes the script unique, so that no server knows it.
    let prefix = unique("backends");
    let script = Script::new(&format!(
        "-- {prefix}\nreturn redis.call('INCRBY', KEYS[1], ARGV[1])"
    ));

    // Enough keys for every master of a cluster.
    for n in 0..50 {
        let key = format!("{prefix}:{n}");
        for _ in 0..2 {
            script
                .key(&key)
                .arg(n)
                .invoke_async::<i64>(&mut connection)
                .await?;
        }

        let got: i64 = cmd("GETDEL").arg(&key).query_async(&mut connection).await?;
        assert_eq!(got, 2 * n);
    }

    Ok(())
}

pub(crate) async fn a_pipeline_that_failed_in_part_is_ambiguous(url: &str) -> Result<(), Failed> {
    let redis = connect(url).await?;
    let mut connection = redis.connection()?;

    // All in one slot. The second command alone would be safe to repeat.
    let key = unique("backends");
    let unknown_script = "0".repeat(40);

    let mut batch = redis::pipe();
    batch
        .cmd("INCR")
        .arg(&key)
        .cmd("EVALSHA")
        .arg(&unknown_script)
        .arg(1)
        .arg(&key);

    let sent: redis::RedisResult<(i64, i64)> = batch.query_async(&mut connection).await;
    let error = redis_error("redis", "batch", sent.unwrap_err());

    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Unavailable, Retry::Ambiguous),
        "{error:?}"
    );

    let got: i64 = cmd("GETDEL").arg(&key).query_async(&mut connection).await?;
    assert_eq!(got, 1);

    let alone: redis::RedisResult<i64> = cmd("EVALSHA")
        .arg(&unknown_script)
        .arg(1)
        .arg(&key)
        .query_async(&mut connection)
        .await;

    assert_eq!(
        redis_error("redis", "run", alone.unwrap_err()).retry(),
        Retry::Safe
    );
    Ok(())
}

pub(crate) async fn each_command_has_a_result_of_its_own(url: &str) -> Result<(), Failed> {
    let redis = connect(url).await?;
    let connection = redis.connection()?;
    let prefix = unique("backends");

    let command = |name: &str, n: usize| {
        let mut command = cmd(name);
        command.arg(format!("{prefix}:{n}"));
        command
    };

    assert!(connection.send_each("batch", &[]).await.is_empty());
    // Far more than the driver's buffers hold, in every slot of a cluster, with each key twice.
    let mut batch: Vec<_> = (0..20_000).map(|n| command("INCR", n / 2)).collect();
    batch[7] = command("LPOP", 2);
    batch[9] = cmd("EVALSHA");
    batch[9].arg("0".repeat(40)).arg(1).arg(format!("{prefix}:4"));

    let results = connection.send_each("batch", &batch).await;
    assert_eq!(results.len(), batch.len());

    for (n, result) in results.iter().enumerate() {
        match (n, result) {
            (7, Err(error)) => assert_eq!((error.kind(), error.retry()), (ErrorKind::Corrupt, Retry::Never)),
            (9, Err(error)) => {
                assert_eq!(
                    (error.kind(), error.retry()),
                    (ErrorKind::Unavailable, Retry::Safe)
                );
                assert_eq!((error.backend(), error.op()), (redis.backend(), "batch"));
            }
            (_, Ok(value)) => assert_eq!(*value, Value::Int(1 + i64::from(n % 2 == 1)), "{n}"),
            (_, Err(error)) => panic!("{n}: {error}"),
        }
    }

    let removals: Vec<_> = (0..10_000).map(|n| command("DEL", n)).collect();
    assert!(
        connection
            .send_each("remove", &removals)
            .await
            .iter()
            .all(|removed| matches!(removed, Ok(Value::Int(1))))
    );

    Ok(())
}

pub(crate) async fn a_wrong_password_is_a_configuration_error(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let admin = connect(&server.url()).await?;
    set(&mut admin.connection()?, "requirepass", "s3cret").await?;

    for login in [":s3cret", "s3cret", "default:s3cret"] {
        connect(&format!("redis://{login}@{}/1", server.addr()))
            .await?
            .health()
            .await?;
    }

    for login in ["", ":n0t-it@", "default:n0t-it@"] {
        for scheme in ["redis", "redis-cluster"] {
            let error = connect(&format!("{scheme}://{login}{}", server.addr()))
                .await
                .unwrap_err();
            let shown = format!("{error} {error:?}");
            assert!(!shown.contains("n0t-it"), "{shown}");

            assert_eq!(
                (error.kind(), error.retry()),
                (ErrorKind::Config, Retry::Never),
                "{shown}"
            );
        }
    }

    Ok(())
}

pub(crate) async fn a_refused_connection_is_safe_to_repeat(program: &str) -> Result<(), Failed> {
    let mut server = RedisServer::builder(program).start()?;
    let redis = connect(&server.url()).await?;
    server.kill()?;

    for url in [server.url(), server.url().replace("redis", "redis-cluster")] {
        let error = connect(&url).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Unavailable, Retry::Safe),
            "{error:?}"
        );
    }

    // The first request finds the broken connection, later ones are refused.
    let mut connection = redis.connection()?;
    let _ = increment(&mut connection, "n").await;
    let error = increment(&mut connection, "n").await.unwrap_err();

    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Unavailable, Retry::Safe),
        "{error:?}"
    );

    server.restart()?;
    // The connection is restored without another `connect`.
    Ok(until(|| redis.health()).await?)
}

/// A short pause that leaves the CPU to the server.
async fn look_again() {
    let mut moments = tokio::time::interval(Duration::from_millis(5));
    moments.tick().await;
    moments.tick().await;
}

/// Waits for a condition, while the tasks of the runtime run.
async fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + LONG;
    while !condition() {
        assert!(Instant::now() < deadline, "{what}: still not so");
        look_again().await;
    }
}

/// Repeats a refused request until it succeeds.
async fn until<T, F: Future<Output = Result<T, Error>>>(mut step: impl FnMut() -> F) -> Result<T, Error> {
    let deadline = Instant::now() + LONG;
    loop {
        match step().await {
            Err(error) if error.retry() != Retry::Never && Instant::now() < deadline => look_again().await,
            result => return result,
        }
    }
}

pub(crate) async fn a_lost_answer_is_ambiguous(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(server.addr())?;
    let config = Config::parse(&url("redis", proxy.addr()))?.request_timeout(LONG);
    let redis = Redis::connect(&config).await?;
    let mut connection = redis.connection()?;
    increment(&mut connection, "n").await?;
    proxy.drop_bytes(Direction::ToClient);

    let error = fast_forward(increment(&mut connection, "n")).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Timeout, Retry::Ambiguous),
        "{error:?}"
    );

    eventually(LONG, "the server answers", || proxy.traffic().dropped > 0);
    let direct = connect(&server.url()).await?;

    assert_eq!(
        get(&mut direct.connection()?, "n").await?,
        2,
        "it was applied, once"
    );

    proxy.heal();
    Ok(until(|| redis.health()).await?)
}

/// A cluster of one node, and a connection to that node.
async fn cluster_of_one(program: &str) -> Result<(RedisServer, Redis), Failed> {
    let server = RedisServer::builder(program).cluster_node(LONG).start()?;
    let direct = connect(&server.url()).await?;

    let mut connection = direct.connection()?;
    cmd("CLUSTER")
        .arg("ADDSLOTSRANGE")
        .arg(0)
        .arg(16383)
        .exec_async(&mut connection)
        .await?;

    loop {
        let info: String = cmd("CLUSTER").arg("INFO").query_async(&mut connection).await?;
        if info.contains("cluster_state:ok") {
            return Ok((server, direct));
        }
    }
}

/// The command that makes another node join this one.
fn meet(node: &RedisServer) -> redis::Cmd {
    let addr = node.addr();
    let mut meet = cmd("CLUSTER");
    meet.arg("MEET")
        .arg(addr.ip().to_string())
        .arg(addr.port())
        .arg(node.bus_port());
    meet
}

pub(crate) async fn a_cut_write_to_a_cluster_is_not_repeated(program: &str) -> Result<(), Failed> {
    let (server, direct) = cluster_of_one(program).await?;
    let proxy = FaultProxy::start(server.addr())?;

    let mut admin = direct.connection()?;
    set(
        &mut admin,
        "cluster-announce-port",
        &proxy.addr().port().to_string(),
    )
    .await?;

    let cluster = connect(&url("redis-cluster", proxy.addr())).await?;
    let mut connection = cluster.connection()?;
    increment(&mut connection, "n").await?;
    proxy.drop_bytes(Direction::ToClient);

    let (write, ()) = tokio::join!(increment(&mut connection, "n"), async {
        while get(&mut admin, "n").await != Ok(2) || proxy.traffic().dropped == 0 {}
        // A repeated request could succeed now.
        proxy.heal();
    });

    let error = write.unwrap_err();
    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Unavailable, Retry::Ambiguous),
        "{error:?}"
    );

    // The driver reconnects without an action of the user.
    while cluster.health().await.is_err() {
        tokio::task::yield_now().await;
    }

    assert_eq!(get(&mut admin, "n").await?, 2, "it was not repeated");
    Ok(())
}

pub(crate) async fn a_moved_slot_is_followed(program: &str) -> Result<(), Failed> {
    let (first, direct) = cluster_of_one(program).await?;
    let second = RedisServer::builder(program).cluster_node(LONG).start()?;
    let mut from = direct.connection()?;
    let other = connect(&second.url()).await?;
    let mut to = other.connection()?;

    meet(&second).exec_async(&mut from).await?;
    let id: String = cmd("CLUSTER").arg("MYID").query_async(&mut to).await?;

    loop {
        let known: String = cmd("CLUSTER").arg("INFO").query_async(&mut to).await?;
        if known.contains("cluster_state:ok") {
            break;
        }
    }

    let cluster = connect(&url("redis-cluster", first.addr())).await?;
    let mut connection = cluster.connection()?;
    increment(&mut connection, "before").await?;

    let slot: u16 = cmd("CLUSTER")
        .arg("KEYSLOT")
        .arg("moved")
        .query_async(&mut from)
        .await?;

    for node in [&mut to, &mut from] {
        cmd("CLUSTER")
            .arg("SETSLOT")
            .arg(slot)
            .arg("NODE")
            .arg(&id)
            .exec_async(node)
            .await?;
    }

    // Another connection with an outdated slot map, for each kind of request.
    let stale = connect(&url("redis-cluster", first.addr())).await?;
    let mut stale = stale.connection()?;
    let mut atomic = redis::pipe();
    assert_eq!(increment(&mut connection, "moved").await?, 1);
    assert_eq!(get(&mut to, "moved").await?, 1);
    cmd("DEL").arg("moved").exec_async(&mut to).await?;

    let back: String = cmd("CLUSTER").arg("MYID").query_async(&mut from).await?;
    for node in [&mut from, &mut to] {
        cmd("CLUSTER")
            .arg("SETSLOT")
            .arg(slot)
            .arg("NODE")
            .arg(&back)
            .exec_async(node)
            .await?;
    }

    let mut batch = redis::pipe();
    batch.incr("moved", 1).get("moved");

    assert_eq!(
        batch.query_async::<(i64, i64)>(&mut connection).await?,
        (1, 1),
        "all of it was refused"
    );

    atomic.atomic().incr("moved", 1).get("moved");
    assert_eq!(atomic.query_async::<(i64, i64)>(&mut stale).await?, (2, 2));
    Ok(())
}

fn url(scheme: &str, addr: SocketAddr) -> String {
    format!("{scheme}://{addr}")
}

async fn set(connection: &mut RedisConnection, name: &str, value: &str) -> Result<(), Failed> {
    Ok(cmd("CONFIG")
        .arg("SET")
        .arg(name)
        .arg(value)
        .exec_async(connection)
        .await?)
}

async fn increment(connection: &mut impl ConnectionLike, key: &str) -> Result<i64, Error> {
    let count = cmd("INCR").arg(key).query_async(connection).await;
    count.map_err(|error| redis_error("redis", "increment", error))
}

async fn get(connection: &mut RedisConnection, key: &str) -> redis::RedisResult<i64> {
    cmd("GET").arg(key).query_async(connection).await
}
