//! Failovers by Redis Sentinel, in which the old master stays reachable.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
    time::Duration,
};

use backends::{Config, ErrorKind, Redis, Retry, redis_1::Wait};
use testkit::{Direction, Failed, FaultProxy, RedisServer, Server};
use tokio::{runtime::Handle, time::Instant};

use super::{
    LONG, connect,
    durable::durably,
    increment, look_again,
    subscribe::{linked, lost, message, publish},
    until, wait_for,
};
use crate::warnings;

/// Starts a sentinel that knows `master` by the name `main`, as the result of the failover with `epoch`.
fn start_sentinel(program: &str, master: &RedisServer, epoch: u64) -> Result<Server, Failed> {
    start_sentinel_with(program, master.addr(), epoch, "")
}

/// The settings of a sentinel that has `replica` on its list. It neither learns that server's role nor meets
/// other sentinels there, so it keeps its opinion.
fn with_outdated_replica(replica: &RedisServer) -> String {
    format!(
        "sentinel known-replica main 127.0.0.1 {}\nsentinel rename-command main INFO NONE\n\
         sentinel rename-command main PUBLISH NONE\nsentinel rename-command main SUBSCRIBE NONE\n",
        replica.addr().port()
    )
}

fn start_sentinel_with(
    program: &str,
    master: SocketAddr,
    epoch: u64,
    settings: &str,
) -> Result<Server, Failed> {
    let master_port = master.port();
    let arguments = |port, data: &Path| {
        let text = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nsentinel monitor main 127.0.0.1 {master_port} 1\n\
             sentinel down-after-milliseconds main 60000\nsentinel config-epoch main {epoch}\n{settings}",
            data.display()
        );

        let file = data.join("sentinel.conf");
        fs::write(&file, text).unwrap();
        vec![file.to_string_lossy().into_owned(), "--sentinel".to_owned()]
    };

    let is_ready = |addr: SocketAddr| TcpStream::connect(addr).map(drop);
    Ok(Server::start(program, arguments, is_ready)?)
}

/// Sends a command to a sentinel as its default user, and returns the reply as text.
async fn ask(sentinel: &Server, command: &str) -> Result<String, Failed> {
    let admin = connect(&format!("redis://{}", sentinel.addr())).await?;
    let mut words = redis::Cmd::new();
    words.arg(command.split(' ').collect::<Vec<_>>());
    let reply: redis::Value = words.query_async(&mut admin.connection()?).await?;
    Ok(format!("{reply:?}"))
}

async fn until_reply_has(sentinel: &Server, command: &str, text: &str) -> Result<(), Failed> {
    let deadline = Instant::now() + LONG;
    while !ask(sentinel, command).await?.contains(text) {
        assert!(Instant::now() < deadline, "{command} does not show {text}");
        look_again().await;
    }
    Ok(())
}

fn count_on(server: &RedisServer) -> Result<i64, Failed> {
    Ok(server.command(&["GET", "n"])?.text().parse().unwrap_or(0))
}

pub(crate) async fn a_planned_failover_is_followed(program: &str) -> Result<(), Failed> {
    let master = RedisServer::builder(program).start()?;
    let replica = RedisServer::builder(program).replica_of(master.addr()).start()?;
    wait_for("the replica is linked", || replica.role().unwrap().is_linked).await;
    let sentinel = start_sentinel(program, &master, 0)?;

    let url = |master: &str| format!("redis-sentinel://127.0.0.1:1,{}/{master}", sentinel.addr());
    let error = connect(&url("other")).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Config, Retry::Never),
        "{error}"
    );

    let redis = connect(&url("main")).await?;
    let mut acknowledged = increment(&mut redis.connection()?, "n").await?;
    wait_for("the replica gets writes", || count_on(&replica).unwrap() == 1).await;

    // The sentinel refuses a failover until it knows the replica.
    let admin = connect(&format!("redis://{}", sentinel.addr())).await?;
    let mut fail_over = redis::cmd("SENTINEL");
    fail_over.arg("FAILOVER").arg("main");
    let deadline = Instant::now() + 3 * LONG;
    while let Err(error) = fail_over.exec_async(&mut admin.connection()?).await {
        assert!(Instant::now() < deadline, "{error:?}");
        look_again().await;
    }

    // Writes go on until one arrives at the new master, while the old one would still accept it.
    loop {
        let before = count_on(&master)?;
        if increment(&mut redis.connection()?, "n").await.is_ok() {
            acknowledged += 1;
            if count_on(&master)? == before {
                break;
            }
        }

        assert!(Instant::now() < deadline, "the client stays with the old master");
        look_again().await;
    }

    // A client that gets no CPU time between the announcement and the promotion may lose a write or two.
    let lost = acknowledged - count_on(&replica)?;
    assert!(lost <= 2, "{lost} of {acknowledged} writes are lost");
    Ok(())
}

pub(crate) async fn the_highest_epoch_is_believed(program: &str) -> Result<(), Failed> {
    // The first sentinel has missed a failover. The one that knows of it is cut off at first.
    let old = RedisServer::builder(program).start()?;
    let new = RedisServer::builder(program).start()?;
    let outdated = start_sentinel_with(program, old.addr(), 1, &with_outdated_replica(&new))?;
    let informed = start_sentinel(program, &new, 2)?;
    let proxy = FaultProxy::start(informed.addr())?;
    proxy.refuse();

    let url = format!(
        "redis-sentinel://{},{}/main?connect_timeout=20s",
        outdated.addr(),
        proxy.addr()
    );
    let redis = connect(&url).await?;
    let wait = Wait::for_replicas(0, Duration::from_millis(1));
    durably(&redis, "n", wait).await?;
    let mut subscription = redis.subscribe(&["news"], 10)?;
    linked(&mut subscription).await?;
    assert_eq!(count_on(&old)?, 1);

    // A subscriber is told of the gap, and moves.
    proxy.heal();
    assert_eq!(lost(&mut subscription).await?, ErrorKind::Unavailable);
    linked(&mut subscription).await?;
    assert_eq!(publish(&redis, "news", b"moved").await?, 1);
    assert_eq!(message(&mut subscription).await?.1, b"moved");

    // So do the shared connection, the dedicated ones, and a process that starts now.
    until(|| async { increment(&mut redis.connection()?, "n").await }).await?;
    durably(&redis, "n", wait).await?;
    increment(&mut connect(&url).await?.connection()?, "n").await?;
    assert_eq!((count_on(&old)?, count_on(&new)?), (1, 3));
    Ok(())
}

/// Writes through `lone` and two sentinels of `master`, and checks that the write reaches `master`.
async fn check_majority_wins(program: &str, lone: &Server, master: &RedisServer) -> Result<(), Failed> {
    let first = start_sentinel(program, master, 0)?;
    let second = start_sentinel(program, master, 0)?;

    // The delay makes sure that the client has the report of `lone` before it has a majority.
    let late = FaultProxy::start(second.addr())?;
    late.delay(Direction::ToClient, Duration::from_millis(100));

    let url = format!(
        "redis-sentinel://{},{},{}/main?connect_timeout=20s",
        lone.addr(),
        first.addr(),
        late.addr()
    );
    let redis = connect(&url).await?;
    increment(&mut redis.connection()?, "n").await?;
    assert_eq!(count_on(master)?, 1);
    Ok(redis.health().await?)
}

pub(crate) async fn a_foreign_sentinel_does_not_overrule_the_others(program: &str) -> Result<(), Failed> {
    let own = RedisServer::builder(program).start()?;
    let other = RedisServer::builder(program).start()?;
    let foreign = start_sentinel(program, &other, 7)?;
    check_majority_wins(program, &foreign, &own).await
}

pub(crate) async fn a_sentinel_with_a_dead_master_does_not_overrule_the_others(
    program: &str,
) -> Result<(), Failed> {
    // The new master has the address of a former replica, so both seem to be one deployment.
    let fresh = RedisServer::builder(program).start()?;
    let dead = FaultProxy::start(fresh.addr())?;
    dead.refuse();

    let settings = with_outdated_replica(&fresh) + "sentinel down-after-milliseconds main 100\n";
    let stale = start_sentinel_with(program, dead.addr(), 7, &settings)?;
    until_reply_has(&stale, "SENTINEL MASTER main", "s_down").await?;
    check_majority_wins(program, &stale, &fresh).await
}

pub(crate) async fn a_rejected_client_works_and_is_unhealthy_until_its_login_is_renewed(
    program: &str,
) -> Result<(), Failed> {
    warnings::collect();
    let master = RedisServer::builder(program).start()?;
    let sentinel = start_sentinel(program, &master, 0)?;
    master.command(&[
        "ACL", "SETUSER", "app", "on", ">one", ">two", ">three", "~*", "+@all",
    ])?;
    ask(&sentinel, "ACL SETUSER app on >one &* +@all").await?;

    let address = sentinel.addr();
    let redis = connect(&format!(
        "redis-sentinel://app:one@{address}/main?sentinel_user=app&sentinel_password=one"
    ))
    .await?;
    let warning = || warnings::about(&format!("{address} rejects this client"));

    // The password changes only on the master, and the sentinel still gets the old one.
    redis.renew_login("app", "two").await?;
    ask(&sentinel, "CLIENT KILL USER app").await?;
    until_reply_has(&sentinel, "CLIENT LIST TYPE normal", "user=app").await?;
    redis.health().await?;
    assert_eq!(warning(), None);

    ask(&sentinel, "ACL SETUSER app resetpass >three").await?;
    ask(&sentinel, "CLIENT KILL USER app").await?;
    wait_for("the rejection is logged", || warning().is_some()).await;
    let error = redis.health().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("wrongpass"), "{error}");
    increment(&mut redis.connection()?, "n").await?;

    redis.renew_login("app", "three").await?;
    until_reply_has(&sentinel, "CLIENT LIST TYPE pubsub", "user=app").await?;
    let deadline = Instant::now() + LONG;
    while let Err(error) = redis.health().await {
        assert!(Instant::now() < deadline, "{error}");
        look_again().await;
    }
    Ok(())
}

pub(crate) async fn one_sentinel_and_the_right_to_ask_for_the_address_are_enough(
    program: &str,
) -> Result<(), Failed> {
    let old = RedisServer::builder(program).start()?;
    let new = RedisServer::builder(program).start()?;
    let sentinel = start_sentinel(program, &old, 0)?;
    ask(
        &sentinel,
        "ACL SETUSER app on >one +sentinel|get-master-addr-by-name",
    )
    .await?;

    let url = format!(
        "redis-sentinel://{}/main?sentinel_user=app&sentinel_password=one",
        sentinel.addr()
    );
    let redis = connect(&url).await?;
    increment(&mut redis.connection()?, "n").await?;
    redis.health().await?;

    ask(&sentinel, "SENTINEL REMOVE main").await?;
    ask(
        &sentinel,
        &format!("SENTINEL MONITOR main 127.0.0.1 {} 1", new.addr().port()),
    )
    .await?;
    let deadline = Instant::now() + LONG;
    while count_on(&new)? == 0 {
        assert!(Instant::now() < deadline, "the client stays with the old master");
        until(|| async { increment(&mut redis.connection()?, "n").await }).await?;
        look_again().await;
    }
    Ok(redis.health().await?)
}

pub(crate) async fn no_task_outlives_the_last_handle(program: &str) -> Result<(), Failed> {
    let master = RedisServer::builder(program).start()?;
    let sentinel = start_sentinel(program, &master, 0)?;
    let silent = FaultProxy::start(master.addr())?;
    silent.black_hole();
    let tasks = || Handle::current().metrics().num_alive_tasks();

    let url = format!("redis-sentinel://{},{}/main", sentinel.addr(), silent.addr());
    let redis = connect(&format!("{url}?connect_timeout=60s")).await?;
    let mut subscription = redis.subscribe(&["news"], 10)?;
    linked(&mut subscription).await?;
    drop(subscription);
    redis.close().await;
    wait_for("the tasks of a closed handle end", || tasks() == 0).await;

    // An attempt to connect does not run until its timeout either.
    let url = format!("redis://{}?connect_timeout=60s&timeout=10ms", silent.addr());
    let redis = Redis::connect_later(&Config::parse(&url)?)?;
    redis.health().await.unwrap_err();
    assert!(tasks() > 0);
    drop(redis);
    wait_for("the tasks of a dropped handle end", || tasks() == 0).await;
    Ok(())
}
