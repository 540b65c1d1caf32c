//! The patterns' statements are prepared on a direct connection, and users notice nothing of that.

use backends::{
    __private::postgres::query_prepared,
    ErrorKind, Postgres, Retry,
    tokio_postgres_0_7::column,
    transaction::{DriverError, Row, Statement, Transaction},
};
use testkit::{Failed, PostgresServer};
use tokio::net::TcpListener;

use super::{
    connect, kind_and_retry,
    pool::{LOGIN, relay_as_pooler},
    table,
};

/// The planner settings, and how often the session has run prepared statements.
const STATE: &str = "SELECT concat_ws(' ', current_setting('enable_seqscan'), current_setting('jit'),
    (SELECT sum(generic_plans + custom_plans) FROM pg_prepared_statements))";

async fn prepared(postgres: &Postgres, sql: &str) -> Result<String, Failed> {
    let rows = query_prepared(postgres, "read", sql, &[]).await?;
    Ok(column("read", &rows[0], 0)?)
}

pub(crate) async fn preparing_changes_nothing_for_users(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["fsync=off", "jit=on"], LOGIN)?;
    poolers_and_the_option_turn_it_off(&server).await?;

    for level in ["read committed", "serializable"] {
        server.sql(&format!(
            "ALTER ROLE postgres SET default_transaction_isolation = '{level}'"
        ))?;
        let (_, url) = table(&server.url()).await?;
        let postgres = connect(&format!("{url}&max_connections=1&timeout=60s")).await?;

        users_keep_their_settings(&postgres).await?;
        outdated_statements_are_replaced(&postgres).await?;
        statements_are_bounded(&postgres).await?;
    }
    Ok(())
}

async fn poolers_and_the_option_turn_it_off(server: &PostgresServer) -> Result<(), Failed> {
    for url in [
        start_pooler(server).await?,
        format!("{}?prepare=false", server.url()),
    ] {
        let postgres = connect(&url).await?;
        for _ in 0..2 {
            assert_eq!(prepared(&postgres, STATE).await?, "on on", "{url}");
        }
    }

    // The same goes for the connections of the user's driver.
    for (url, is_cached) in [
        (server.url(), true),
        (format!("{}?prepare=false", server.url()), false),
        (format!("{}&prepare=true", start_pooler(server).await?), true),
        (start_pooler(server).await?, false),
    ] {
        let mut tx = SeenStatement::default();
        connect(&url).await?.verify_tx(&mut tx).await?;
        assert_eq!(tx.is_cached, Some(is_cached), "{url}");
    }
    Ok(())
}

/// Returns the URL of a pooler for one connection.
async fn start_pooler(server: &PostgresServer) -> Result<String, Failed> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("postgres://{}?sslmode=disable", listener.local_addr()?);
    tokio::spawn(relay_as_pooler(listener, server.addr()));
    Ok(url)
}

/// A transaction that only notes whether it may keep its statement prepared.
#[derive(Default)]
struct SeenStatement {
    is_cached: Option<bool>,
}

impl Transaction for SeenStatement {
    async fn run(&mut self, statement: &Statement) -> Result<Vec<Row>, DriverError> {
        self.is_cached = Some(statement.is_cached());
        Ok(Vec::new())
    }
}

async fn users_keep_their_settings(postgres: &Postgres) -> Result<(), Failed> {
    assert_eq!(prepared(postgres, STATE).await?, "off off");
    assert_eq!(prepared(postgres, STATE).await?, "off off 1");

    let rows = postgres.query("read", STATE, &[]).await?;
    assert_eq!(rows[0].get::<_, &str>(0), "on on 1");
    assert_eq!(prepared(postgres, STATE).await?, "off off 2");

    let connection = postgres.connection().await?;
    connection.batch_execute("BEGIN; ROLLBACK; BEGIN").await?;
    let rows = postgres.query_in(&*connection, "read", STATE, &[]).await?;
    assert_eq!(rows[0].get::<_, &str>(0), "on on 2");
    drop(connection);
    assert!(prepared(postgres, STATE).await?.starts_with("off off"));

    let step = "DO $$BEGIN ASSERT current_setting('enable_seqscan') = 'on'; END$$";
    postgres.migrate("settings", &[step]).await?;

    // The pool may reset the session after an error.
    let failed = query_prepared(postgres, "read", "SELECT 1 / 0", &[]).await;
    assert_eq!(kind_and_retry(failed), (ErrorKind::Invalid, Retry::Never));
    assert!(prepared(postgres, STATE).await?.starts_with("off off"));
    Ok(())
}

async fn outdated_statements_are_replaced(postgres: &Postgres) -> Result<(), Failed> {
    let increment =
        "UPDATE patterns.t SET v = v + 1 RETURNING v || ' ' || current_setting('transaction_isolation'), k";
    let mut count = 0;

    for change in [
        "SELECT",
        "DISCARD ALL",
        "ALTER TABLE patterns.t ALTER k TYPE bigint",
    ] {
        postgres.query("change", change, &[]).await?;
        for _ in 0..2 {
            count += 1;
            assert_eq!(
                prepared(postgres, increment).await?,
                format!("{count} read committed")
            );
        }
    }
    Ok(())
}

async fn statements_are_bounded(postgres: &Postgres) -> Result<(), Failed> {
    for number in 0..260 {
        let sql = format!("SELECT (count(*) <= 256)::text, {number} FROM pg_prepared_statements");
        assert_eq!(prepared(postgres, &sql).await?, "true");
    }
    Ok(())
}
