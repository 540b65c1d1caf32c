//! Common server setups: host names, sockets, narrow permissions and full disks.

use std::{assert_matches, fs};

use backends::{Config, ErrorKind, Redis, Retry, SubscriptionEvent};
use redis::cmd;
use testkit::{Failed, RedisCluster, RedisServer, Scratch};
use tokio::time::{Instant, timeout};

use super::{LONG, connect, get, increment, look_again, set, until};

pub(crate) async fn a_server_that_cannot_save_answers_reads(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()?;
    let admin = connect(&server.url()).await?;
    let mut admin = admin.connection()?;
    increment(&mut admin, "n").await?;
    set(&mut admin, "save", "900 1").await?;
    fs::remove_dir_all(server.log().with_file_name("data"))?;
    cmd("BGSAVE").exec_async(&mut admin).await?;

    while increment(&mut admin, "other").await.is_ok() {
        look_again().await;
    }

    let redis = connect(&server.url()).await?;
    assert_eq!(get(&mut redis.connection()?, "n").await?, 1);

    let write = increment(&mut redis.connection()?, "n").await.unwrap_err();
    for error in [write, redis.health().await.unwrap_err()] {
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Unavailable, Retry::Safe),
            "{error}"
        );
        assert!(error.to_string().contains("cannot persist"), "{error}");
    }

    Ok(())
}

pub(crate) async fn a_server_with_too_many_clients_is_tried_again(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let admin = connect(&server.url()).await?;
    set(&mut admin.connection()?, "maxclients", "1").await?;

    for login in ["", "default:x@"] {
        let error = connect(&format!("redis://{login}{}", server.addr()))
            .await
            .unwrap_err();

        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Overloaded, Retry::Safe),
            "{error}"
        );
    }

    let waiting = Redis::connect_later(&Config::parse(&server.url())?)?;
    assert!(waiting.health().await.is_err());
    set(&mut admin.connection()?, "maxclients", "100").await?;
    Ok(until(|| waiting.health()).await?)
}

pub(crate) async fn a_node_of_a_cluster_says_how_to_connect(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program).start()?;
    let redis = connect(&cluster.node(0).url()).await?;

    let mut refused = 0;
    for n in 0..20 {
        if let Err(error) = increment(&mut redis.connection()?, &format!("k{n}")).await {
            assert_eq!(
                (error.kind(), error.retry()),
                (ErrorKind::Config, Retry::Never),
                "{error}"
            );

            assert!(error.to_string().contains("redis-cluster://"), "{error}");
            refused += 1;
        }
    }

    assert!((1..20).contains(&refused), "{refused} of 20 keys");
    Ok(())
}

/// The cluster is configured for host names, and its nodes have none.
pub(crate) async fn nodes_without_a_name_are_found(program: &str) -> Result<(), Failed> {
    let cluster = RedisCluster::builder(program)
        .arg("--cluster-preferred-endpoint-type")
        .arg("hostname")
        .start()?;
    let redis = Redis::connect(&Config::parse(&cluster.url())?.request_timeout(LONG)).await?;

    let mut connection = redis.connection()?;
    for n in 0..20 {
        assert_eq!(increment(&mut connection, &format!("k{n}")).await?, 1);
    }

    let slot = cluster.slot("k1")?;
    let owner = cluster.first_master(slot);
    cluster.move_slot(slot, owner, (owner + 1) % 3)?;

    assert_eq!(
        increment(&mut connection, "k1").await?,
        2,
        "the node that refused it says no name either"
    );

    Ok(())
}

pub(crate) async fn a_socket_serves_as_a_port_does(program: &str) -> Result<(), Failed> {
    let folder = Scratch::new()?;
    let socket = folder.path().join("redis.sock");
    let socket = socket.to_str().ok_or("no text")?;
    let server = RedisServer::builder(program)
        .arg("--unixsocket")
        .arg(socket)
        .start()?;
    let redis = connect(&format!("unix://{socket}?db=2")).await?;

    assert_eq!(increment(&mut redis.connection()?, "n").await?, 1);
    assert_eq!(redis.memory().await?[0].node, socket);

    let mut subscription = redis.subscribe(&["c"], 10)?;
    assert_matches!(subscription.next().await, Some(SubscriptionEvent::Subscribed));

    let by_port = connect(&format!("valkey://{}/2", server.addr())).await?;
    assert_eq!(increment(&mut by_port.connection()?, "n").await?, 2);

    assert!(
        connect(&format!("unix://{socket}.not"))
            .await
            .is_err_and(|error| error.retry() == Retry::Safe)
    );

    Ok(())
}

pub(crate) async fn connections_have_a_name(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let admin = connect(&server.url()).await?;
    let rights = ["on", ">secret", "~*", "&*", "+@all", "-client"];

    cmd("ACL")
        .arg("SETUSER")
        .arg("app")
        .arg(&rights)
        .exec_async(&mut admin.connection()?)
        .await?;

    // A user without permission to set a name has none.
    for (login, count) in [("", 2), ("app:secret@", 0)] {
        let redis = connect(&format!("redis://{login}{}?client_name=orders", server.addr())).await?;
        redis.health().await?;
        let mut subscription = redis.subscribe(&["c"], 10)?;
        assert_matches!(subscription.next().await, Some(SubscriptionEvent::Subscribed));

        let clients: String = cmd("CLIENT")
            .arg("LIST")
            .query_async(&mut admin.connection()?)
            .await?;

        assert_eq!(
            clients
                .lines()
                .filter(|client| client.contains(" name=orders "))
                .count(),
            count,
            "{clients}"
        );

        redis.close().await;
        drop(subscription);

        let own = async || -> Result<bool, Failed> {
            let clients: String = cmd("CLIENT")
                .arg("LIST")
                .query_async(&mut admin.connection()?)
                .await?;
            Ok(clients.lines().count() == 1)
        };

        while !own().await? {
            look_again().await;
        }
    }

    Ok(())
}

pub(crate) async fn a_login_is_renewed_while_connected(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let admin = connect(&server.url()).await?;
    let admin = async |words: &[&str]| -> Result<(), Failed> {
        Ok(cmd(words[0])
            .arg(&words[1..])
            .exec_async(&mut admin.connection()?)
            .await?)
    };

    let logins = || server.calls("auth");

    admin(&["ACL", "SETUSER", "app", "on", ">one", "~*", "&*", "+@all"]).await?;
    let redis = connect(&format!("redis://app:one@{}", server.addr())).await?;
    let mut subscription = redis.subscribe(&["c"], 10)?;
    assert_matches!(subscription.next().await, Some(SubscriptionEvent::Subscribed));
    increment(&mut redis.connection()?, "n").await?;

    admin(&["ACL", "SETUSER", "app", "resetpass", ">two"]).await?;
    let error = redis.renew_login("app", "three").await.unwrap_err();

    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Config, Retry::Never),
        "{error}"
    );

    increment(&mut redis.connection()?, "n").await?;
    let before = logins()?;
    redis.clone().renew_login("app", "two").await?;

    // The connection for requests changes at once, the other one soon.
    let deadline = Instant::now() + LONG;
    while logins()? < before + 2 {
        assert!(Instant::now() < deadline, "{before} logins, then {}", logins()?);
        look_again().await;
    }

    admin(&["PUBLISH", "c", "still there"]).await?;
    let event = timeout(LONG, subscription.next()).await?;
    assert_matches!(event, Some(SubscriptionEvent::Message { .. }));

    // New connections use the new login as well.
    admin(&["CLIENT", "KILL", "USER", "app"]).await?;
    until(|| redis.health()).await?;
    assert_matches!(
        timeout(LONG, subscription.next()).await?,
        Some(SubscriptionEvent::Lost(_))
    );

    while !matches!(
        timeout(LONG, subscription.next()).await?,
        Some(SubscriptionEvent::Subscribed)
    ) {}
    Ok(())
}
