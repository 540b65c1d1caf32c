//! Hosts that vanish without a reset.

use std::time::Duration;

use backends::{Config, ErrorKind, Postgres, Retry};
use testkit::{Failed, PostgresServer};
use tokio::time::{Instant, timeout};

use super::{connect, kind_and_retry, proxy_for, with_address};

const LONG: Duration = Duration::from_secs(20);

pub(crate) async fn a_silent_host_does_not_hide_the_next(url: &str) -> Result<(), Failed> {
    let silent = proxy_for(url)?;
    let healthy = proxy_for(url)?;
    silent.black_hole();
    let url = with_address(url, format!("{},{}", silent.addr(), healthy.addr())) + "?connect_timeout=60s";
    let postgres = Postgres::connect_later(&Config::parse(&url)?)?;

    // Each caller gives up before the second host is even tried.
    let deadline = Instant::now() + LONG;
    loop {
        let query = postgres.query("read", "SELECT 1", &[]);
        if let Ok(rows) = timeout(Duration::from_millis(200), query).await {
            assert_eq!(rows?.len(), 1);
            return Ok(());
        }
        assert!(Instant::now() < deadline, "no connection was made");
    }
}

pub(crate) async fn a_vanished_host_fails_one_call_and_not_one_for_each_connection(
    url: &str,
) -> Result<(), Failed> {
    let proxy = proxy_for(url)?;
    let postgres = connect(&(with_address(url, proxy.addr()) + "?timeout=2s&connect_timeout=20s")).await?;

    // These statements overlap, so each leaves a connection in the pool.
    let slow = || postgres.query("wait", "SELECT 1 FROM pg_sleep(0.05)", &[]);
    tokio::try_join!(slow(), slow(), slow())?;

    proxy.abandon();
    let lost = postgres.query("read", "SELECT 1", &[]).await;
    assert_eq!(kind_and_retry(lost), (ErrorKind::Timeout, Retry::Ambiguous));
    postgres.query("read", "SELECT 1", &[]).await?;
    Ok(())
}

pub(crate) async fn a_migration_does_not_wait_a_minute_for_a_vanished_host(url: &str) -> Result<(), Failed> {
    let proxy = proxy_for(url)?;
    let postgres = connect(&(with_address(url, proxy.addr()) + "?timeout=2s")).await?;

    proxy.abandon();
    let result = timeout(LONG, postgres.migrate("vanished", &[])).await?;
    assert_eq!(kind_and_retry(result), (ErrorKind::Timeout, Retry::Safe));
    Ok(())
}

/// Without keep-alives of its own, a server keeps the sessions of each outage for two hours.
pub(crate) async fn the_server_probes_idle_sessions_as_the_client_does(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["fsync=off"], "host all all 127.0.0.1/32 trust")?;
    let settings = "SELECT concat_ws(' ', current_setting('tcp_keepalives_idle'), \
                    current_setting('tcp_keepalives_interval'), current_setting('tcp_keepalives_count'))";
    let of_the_system = server.sql(settings)?;

    for (options, expected) in [
        ("", "4 1 4"),
        ("&keepalives_idle=30&keepalives_count=2", "30 1 2"),
        ("&options=-c%20tcp_keepalives_idle%3D99", "99 "),
        ("&keepalives=0", of_the_system.trim()),
    ] {
        let postgres = connect(&format!("{}?max_connections=1{options}", server.url())).await?;

        // The session is reset after each loan.
        for _ in 0..2 {
            let found: String = postgres
                .connection()
                .await?
                .query_one(settings, &[])
                .await?
                .get(0);
            assert!(found.starts_with(expected), "{options}: {found}");
        }
    }
    Ok(())
}

/// While the server waits to send a notification, it holds a snapshot, so `VACUUM` frees nothing in that database.
#[cfg(target_os = "linux")]
pub(crate) async fn the_server_disconnects_a_listener_that_has_stalled(program: &str) -> Result<(), Failed> {
    use backends::__private::postgres::listen;
    use tokio::{runtime, sync::oneshot, task::spawn_blocking, time::interval};

    const LISTENER: &str = "SELECT FROM pg_stat_activity WHERE query LIKE 'LISTEN%' AND state = 'idle'";
    /// Several times what the buffers of a connection hold.
    const FLOOD: &str =
        "SELECT count(pg_notify('patterns', repeat('x', 7900) || n)) FROM generate_series(1, 4000) n";

    let server = PostgresServer::start(program, &["fsync=off"], "host all all 127.0.0.1/32 trust")?;
    let postgres = connect(&server.url()).await?;
    let until_listeners = async |count| {
        let mut ticks = interval(Duration::from_millis(20));
        while postgres.query("read", LISTENER, &[]).await?.len() != count {
            ticks.tick().await;
        }
        Ok::<_, Failed>(())
    };

    // This runtime stands for another process, which stalls when its only thread blocks.
    let url = format!("{}?tcp_user_timeout=1000", server.url());
    let (stall, stalls) = oneshot::channel::<()>();
    let (resume, resumes) = std::sync::mpsc::sync_channel::<()>(0);
    let process = spawn_blocking(move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let _listening = listen(&connect(&url).await?, "orders".into(), || ())?;
            stalls.await?;
            Ok::<_, Failed>(resumes.recv()?)
        })
    });

    timeout(LONG, until_listeners(1)).await??;
    let _ = stall.send(());
    postgres.query("notify", FLOOD, &[]).await?;
    let disconnected = timeout(LONG, until_listeners(0)).await;

    resume.send(())?;
    process.await??;
    disconnected.map_err(|_| "the server still waits for the listener")?
}
