//! What the pool promises whatever its users and its server do.

use std::{io, net::SocketAddr, time::Duration};

use backends::{
    ErrorKind, Postgres, Retry,
    tokio_postgres_0_7::{column, tokio_postgres::types::Type},
};
use testkit::{Failed, PostgresServer, unique};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::{connect, drop_schema, kind_and_retry, table};

pub(super) const LOGIN: &str = "host all all 127.0.0.1/32 trust";

async fn text(postgres: &Postgres, expression: &str) -> Result<String, Failed> {
    let rows = postgres
        .query("read", &format!("SELECT ({expression})::text"), &[])
        .await?;
    Ok(column("read", &rows[0], 0)?)
}

/// Waits until `condition`, an expression in SQL, is true.
async fn until(postgres: &Postgres, condition: &str) -> Result<(), Failed> {
    let waiting = async {
        while text(postgres, condition).await? != "true" {}
        Ok(())
    };

    timeout(Duration::from_secs(60), waiting)
        .await
        .map_err(|_| format!("never true: {condition}"))?
}

/// Drops `call` when `condition` has become true.
async fn drop_when(call: impl Future, observer: &Postgres, condition: &str) -> Result<(), Failed> {
    tokio::select! {
        _ = call => Err("the call did not wait".into()),
        reached = until(observer, condition) => reached,
    }
}

pub(crate) async fn a_borrowed_connection_returns_clean(url: &str) -> Result<(), Failed> {
    let (observer, url) = table(url).await?;
    let postgres = connect(&format!("{url}&max_connections=1&timeout=60s")).await?;

    for (value, left) in [
        (1_i32, "BEGIN"),
        (2, "BEGIN; SELECT 1/0; COMMIT"),
        (3, "BEGIN READ ONLY"),
    ] {
        let _ = postgres.connection().await?.batch_execute(left).await;
        postgres
            .query("write", "UPDATE patterns.t SET v = $1", &[(&value, Type::INT4)])
            .await?;

        assert_eq!(
            text(&observer, "SELECT v FROM patterns.t").await?,
            value.to_string(),
            "after {left}"
        );
    }

    // The locks of a forgotten transaction end although the pool is not used again.
    let connection = postgres.connection().await?;
    connection.batch_execute("BEGIN").await?;
    postgres
        .query_in(&*connection, "write", "UPDATE patterns.t SET v = 99", &[])
        .await?;
    drop(connection);

    until(
        &observer,
        "EXISTS (SELECT FROM patterns.t WHERE v = 3 FOR UPDATE SKIP LOCKED)",
    )
    .await?;

    drop_schema(&observer).await
}

pub(crate) async fn dropped_calls_keep_to_the_limit(url: &str) -> Result<(), Failed> {
    let (observer, url) = table(url).await?;
    let postgres = connect(&format!(
        "{url}&max_connections=1&timeout=60s&connect_timeout=60s"
    ))
    .await?;
    let mut holder = observer.connection().await?;
    let transaction = holder.transaction().await?;

    observer
        .query_in(&transaction, "lock", "UPDATE patterns.t SET v = 1", &[])
        .await?;

    let mark = unique("late");
    let write = format!("UPDATE patterns.t SET v = v + 10 -- {mark}");
    let waiting = format!(
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%{mark}'"
    );
    let is_waiting = format!("({waiting}) = 1");

    // The only connection is given out again after the server has ended its statement.
    drop_when(postgres.query("write", &write, &[]), &observer, &is_waiting).await?;
    assert_eq!(text(&postgres, &waiting).await?, "0");

    let connection = postgres.connection().await?;
    drop_when(
        postgres.query_in(&*connection, "write", &write, &[]),
        &observer,
        &is_waiting,
    )
    .await?;

    drop(connection);
    assert_eq!(text(&postgres, &waiting).await?, "0");

    transaction.commit().await?;
    assert_eq!(text(&postgres, "SELECT v FROM patterns.t FOR UPDATE").await?, "1");
    drop_schema(&observer).await
}

pub(crate) async fn the_default_isolation_is_only_that_of_users(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(
        program,
        &["default_transaction_isolation=serializable", "fsync=off"],
        LOGIN,
    )?;

    let (postgres, url) = table(&server.url()).await?;
    let level = "current_setting('transaction_isolation')";
    assert_eq!(text(&postgres, level).await?, "read committed");
    postgres.query("vacuum", "VACUUM patterns.t", &[]).await?;

    let connection = postgres.connection().await?;
    assert_eq!(
        connection
            .query_one(&format!("SELECT {level}"), &[])
            .await?
            .get::<_, &str>(0),
        "serializable"
    );

    drop(connection);

    // The first two attempts fail. A sequence is not rolled back.
    let steps = ["CREATE SEQUENCE patterns.attempts"];
    postgres.migrate("attempts", &steps).await?;
    let contended = "DO $$BEGIN
        UPDATE patterns.t SET v = v + 1;
        CASE nextval('patterns.attempts') WHEN 1 THEN RAISE serialization_failure; WHEN 2 THEN RAISE deadlock_detected; ELSE END CASE;
    END$$";
    let patient = connect(&format!("{url}&max_connections=1&timeout=60s")).await?;

    patient.query("write", contended, &[]).await?;
    assert_eq!(text(&postgres, "SELECT v FROM patterns.t").await?, "1");

    // Nothing of a user's session reaches the next one.
    let session = "SET synchronous_commit = off; SELECT pg_advisory_lock(1); CREATE TEMP TABLE mine (); SET ROLE pg_monitor";
    patient.connection().await?.batch_execute(session).await?;
    let state = "current_user, current_setting('synchronous_commit'), to_regclass('mine') IS NULL";
    assert_eq!(text(&patient, state).await?, "(postgres,on,t)");
    until(&postgres, "pg_try_advisory_xact_lock(1)").await
}

pub(crate) async fn an_unconfirmed_commit_is_ambiguous(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["synchronous_standby_names=absent", "fsync=off"], LOGIN)?;
    let local = format!("{}?options=-c%20synchronous_commit%3Dlocal", server.url());
    let observer = connect(&local).await?;
    observer.query("create", "CREATE TABLE t (k int)", &[]).await?;

    let insert = "INSERT INTO t VALUES (1)";

    // Our own cancel ends the wait for the standby.
    let hasty = connect(&format!("{}?timeout=3s", server.url())).await?;
    assert_eq!(
        kind_and_retry(hasty.query("write", insert, &[]).await),
        (ErrorKind::Timeout, Retry::Ambiguous)
    );
    until(&observer, "EXISTS (SELECT FROM t)").await?;

    // So does that of an administrator.
    let patient = connect(&format!("{}?timeout=120s", server.url())).await?;
    let cancel =
        "SELECT count(pg_cancel_backend(pid)) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let (written, cancelled) = tokio::join!(patient.query("write", insert, &[]), until(&observer, cancel));
    cancelled?;
    assert_eq!(kind_and_retry(written), (ErrorKind::Timeout, Retry::Ambiguous));
    Ok(())
}

pub(crate) async fn a_read_only_server_is_left(program: &str) -> Result<(), Failed> {
    let primary = PostgresServer::start(program, &["fsync=off"], LOGIN)?;
    primary.sql("CREATE TABLE t (k int); CREATE UNLOGGED TABLE u (k int)")?;
    let standby = primary.standby()?;
    let insert = "INSERT INTO t VALUES (1)";

    let reader = connect(&standby.url()).await?;
    assert_eq!(text(&reader, "SELECT count(*) FROM t").await?, "0");

    for sql in [insert, "SELECT FROM u"] {
        assert_eq!(
            kind_and_retry(reader.query("write", sql, &[]).await),
            (ErrorKind::Unavailable, Retry::Safe)
        );
    }

    assert_eq!(
        kind_and_retry(reader.health().await),
        (ErrorKind::Unavailable, Retry::Safe)
    );

    let first = primary.addr();
    let second = standby.addr();

    for (hosts, options, is_standby) in [
        (format!("{second},{first}"), "", false),
        (format!("{second},{first}"), "target_session_attrs=primary", false),
        (format!("{second},{first}"), "target_session_attrs=any", true),
        (
            format!("{first},{second}"),
            "target_session_attrs=read-only",
            true,
        ),
        (
            format!("{first},{second}"),
            "target_session_attrs=prefer-standby",
            true,
        ),
        (format!("{first}"), "target_session_attrs=prefer-standby", false),
    ] {
        let postgres = connect(&format!("postgres://{hosts}?{options}")).await?;
        postgres.health().await?;

        assert_eq!(
            text(&postgres, "pg_is_in_recovery()").await?,
            is_standby.to_string(),
            "{options}"
        );
    }

    // These connections stay read-only, while new ones to the same address take writes, as after a change in
    // DNS.
    primary.sql("ALTER ROLE postgres SET default_transaction_read_only = on")?;
    let writer = connect(&primary.url()).await?;
    let checker = connect(&primary.url()).await?;
    primary.sql("BEGIN READ WRITE; ALTER ROLE postgres RESET ALL; COMMIT")?;
    writer.query("write", insert, &[]).await?;
    Ok(checker.health().await?)
}

/// Relays one connection like a pooler that passes the client's settings on, but announces its own process
/// id.
pub(super) async fn relay_as_pooler(listener: TcpListener, server: SocketAddr) -> io::Result<()> {
    let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(server).await?.into_split();
    tokio::spawn(async move { copy(&mut from_client, &mut to_server).await });

    loop {
        let kind = from_server.read_u8().await?;
        let len = from_server.read_u32().await?;
        let mut body = vec![0; len as usize - 4];
        from_server.read_exact(&mut body).await?;

        // `BackendKeyData` begins with the process id.
        if kind == b'K' {
            body[0] ^= 0x40;
        }
        to_client
            .write_all(&[&[kind][..], &len.to_be_bytes(), &body].concat())
            .await?;
    }
}

pub(crate) async fn only_a_session_without_a_pooler_is_changed(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["fsync=off", "tcp_keepalives_idle=99"], LOGIN)?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let pooler = listener.local_addr()?;
    tokio::spawn(relay_as_pooler(listener, server.addr()));

    // Some databases forbid `set_config`, to protect the settings that their row security relies on.
    server.sql("CREATE ROLE app LOGIN; REVOKE EXECUTE ON FUNCTION set_config FROM PUBLIC")?;

    for (address, expected) in [(server.addr(), "0 4"), (pooler, "30s 99")] {
        let postgres = connect(&format!(
            "postgres://app@{address}/postgres?sslmode=disable&max_connections=1"
        ))
        .await?;
        postgres
            .connection()
            .await?
            .batch_execute("SET statement_timeout = '30s'")
            .await?;

        let settings =
            "current_setting('statement_timeout') || ' ' || current_setting('tcp_keepalives_idle')";
        assert_eq!(text(&postgres, settings).await?, expected);
    }
    Ok(())
}
