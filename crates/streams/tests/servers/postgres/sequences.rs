//! A database whose sequences are behind its rows, as after a move by logical replication.

use backends::{Config, ErrorKind, Postgres, Result};
use streams::PostgresStream;
use testkit::{Failed, PostgresServer};
use tokio::task::JoinSet;

use super::operations::TRUST;

const SEQUENCE: &str = "patterns.stream_pending2_id_seq";
/// These records fill more pages than `open` samples.
const STORED: i64 = 60_000;

async fn open_as(server: &PostgresServer, user: &str) -> Result<PostgresStream> {
    let url = format!("postgres://{user}@{}/postgres?timeout=60s", server.addr());
    PostgresStream::open(Postgres::connect(&Config::parse(&url)?).await?, "jobs").await
}

/// Starts a server with pending records, and with the role `app`, which has the documented grants.
async fn start(program: &str) -> Result<PostgresServer, Failed> {
    let server = PostgresServer::start(program, &[], TRUST)?;
    open_as(&server, "postgres").await?;
    server.sql(&format!(
        "INSERT INTO patterns.stream_pending2 (stream, partition, payload) SELECT 1, 0, '' FROM generate_series(1, {STORED});
         CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA patterns TO app;
         GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA patterns TO app;
         GRANT USAGE ON ALL SEQUENCES IN SCHEMA patterns TO app"
    ))?;
    Ok(server)
}

fn next_id(server: &PostgresServer) -> Result<i64, Failed> {
    Ok(server
        .sql(&format!("SELECT nextval('{SEQUENCE}')"))?
        .trim()
        .parse()?)
}

pub(super) async fn open_advances_a_sequence_only_if_it_is_behind(program: &str) -> Result<(), Failed> {
    let server = start(program).await?;

    for (last, next) in [
        (1, STORED + 1),
        (STORED - 5, STORED + 1),
        (STORED, STORED + 1),
        (2 * STORED, 2 * STORED + 1),
    ] {
        server.sql(&format!("SELECT setval('{SEQUENCE}', {last})"))?;
        open_as(&server, "postgres").await?;
        assert_eq!(next_id(&server)?, next, "after {last}");
    }
    Ok(())
}

pub(super) async fn a_role_that_cannot_advance_a_sequence_gets_the_sql(program: &str) -> Result<(), Failed> {
    let server = start(program).await?;
    open_as(&server, "app").await?;
    // This sequence has no last value, but is not behind.
    server.sql(&format!("SELECT setval('{SEQUENCE}', {STORED} + 1, false)"))?;
    open_as(&server, "app").await?;

    server.sql(&format!("ALTER SEQUENCE {SEQUENCE} RESTART"))?;
    let error = open_as(&server, "app").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);

    server.sql(error.to_string().split('`').nth(1).ok_or("no SQL")?)?;
    open_as(&server, "app").await?;
    assert_eq!(next_id(&server)?, STORED + 1);
    Ok(())
}

pub(super) async fn a_session_that_cannot_check_a_sequence_opens(program: &str) -> Result<(), Failed> {
    let server = start(program).await?;
    server.sql(&format!(
        "ALTER SEQUENCE {SEQUENCE} RESTART; REVOKE USAGE ON ALL SEQUENCES IN SCHEMA patterns FROM app"
    ))?;
    open_as(&server, "app").await?;

    let standby = server.standby()?;
    let config = Config::parse(&format!("{}?target_session_attrs=standby", standby.url()))?;
    PostgresStream::open(Postgres::connect(&config).await?, "jobs").await?;
    Ok(())
}

/// The writer takes the sequence past the stored ids while the repair waits for it.
pub(super) async fn a_repair_does_not_undo_what_a_writer_draws(program: &str) -> Result<(), Failed> {
    let server = start(program).await?;
    server.sql(&format!("ALTER SEQUENCE {SEQUENCE} RESTART"))?;
    let postgres = Postgres::connect(&Config::parse(&server.url())?).await?;
    let writer = postgres.connection().await?;
    writer
        .batch_execute(&format!("BEGIN; SELECT nextval('{SEQUENCE}')"))
        .await?;

    let mut opens = JoinSet::new();
    opens.spawn(PostgresStream::open(postgres.clone(), "jobs"));
    let waiting = "SELECT FROM pg_locks WHERE NOT granted";
    while postgres.query("test", waiting, &[]).await?.is_empty() {
        assert!(opens.try_join_next().is_none(), "the repair has not waited");
    }

    writer
        .batch_execute(&format!("SELECT setval('{SEQUENCE}', 2 * {STORED}); COMMIT"))
        .await?;
    opens.join_next().await.ok_or("no task")???;
    assert!(next_id(&server)? > 2 * STORED);
    Ok(())
}
