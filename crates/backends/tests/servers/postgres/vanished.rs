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
