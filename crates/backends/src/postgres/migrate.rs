//! Creates the tables and functions of a pattern in PostgreSQL, also if several processes do so at the same
//! time.
//!
//! A pattern has a list of steps, SQL scripts that are only ever appended to. The table `patterns.format1`
//! records how many of them a database has. Missing ones run in one transaction, under an advisory lock.

use std::{fmt::Write, sync::Arc, sync::PoisonError, time::Duration};

use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, Error as DriverError, IsolationLevel, error::SqlState, types::Type};

use super::{BACKEND, Postgres, column, pool::Pool, postgres_error, schema};
use crate::{Backoff, Error, ErrorKind, Result};

/// How long the steps may take. They wait for other processes that apply them.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(60);
/// Pauses after another process was faster.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// How often an attempt is repeated that lost a race with another process.
const MAX_RETRIES: usize = 10;

/// Lets one process at a time apply steps. The number is the key of the lock, and has to be the same in all
/// processes.
const LOCK: &str = "pg_advisory_xact_lock(7310579629371452)";

/// Creates the table that records the steps.
const CREATE_FORMAT_TABLE: &str =
    "CREATE TABLE IF NOT EXISTS patterns.format1 (pattern text PRIMARY KEY, steps int NOT NULL);";

/// Applies the steps that the database lacks. The pool remembers a success, so a later call sends no request.
pub(super) async fn migrate(
    postgres: &Postgres,
    pool: &Arc<Pool>,
    pattern: &'static str,
    steps: &[&str],
) -> Result<()> {
    let cache_key = (pattern, steps.len());
    if pool
        .migrated
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .contains(&cache_key)
    {
        return Ok(());
    }

    let mut connection = pool.take("migrate").await?;
    let mut backoff = BACKOFF;

    let mut retries_left = MAX_RETRIES;
    loop {
        let applied = timeout(
            MIGRATION_TIMEOUT,
            apply(postgres, &mut connection, pattern, steps),
        )
        .await;
        match applied {
            Ok(Ok(())) => break,
            Ok(Err(error)) if retries_left > 0 && error.code().is_some_and(is_race) => retries_left -= 1,
            Ok(Err(error)) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                let what = format!(
                    "the tables of {pattern} need the SQL of `patterns migration`, or the documented rights"
                );
                return Err(postgres_error("migrate", error).about(&what));
            }
            Ok(Err(error)) => return Err(postgres_error("migrate", error).mark_idempotent()),
            Err(_) => {
                let text = "another process holds the tables";
                return Err(Error::new(ErrorKind::Unavailable, BACKEND, "migrate", text));
            }
        }

        sleep(backoff.pause()).await;
    }

    connection.mark_clean();
    pool.migrated
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .push(cache_key);
    Ok(())
}

/// The SQL of [`Postgres::migrate`], for a user's own migrations. `schema` is that of the URL, by default
/// `patterns`. Each step runs only where it has not run yet, so the SQL of a later release brings a database
/// up to date that has the tables of an earlier one.
#[must_use]
pub fn migration(schema: &str, pattern: &str, steps: &[&str]) -> String {
    let mut sql = format!("{CREATE_FORMAT_TABLE}\n");
    for (index, step) in steps.iter().enumerate() {
        let step = step.trim_matches('\n');
        // The table stores how many steps were applied, so the first step has the number 1.
        let number = index + 1;

        // Writing to a string cannot fail.
        let _ = writeln!(
            sql,
            "\nDO $migration$ BEGIN
PERFORM {LOCK};
IF NOT EXISTS (SELECT FROM patterns.format1 WHERE pattern = '{pattern}' AND steps >= {number}) THEN
EXECUTE $step$
{step}
$step$;
INSERT INTO patterns.format1 VALUES ('{pattern}', {number}) ON CONFLICT (pattern) DO UPDATE SET steps = EXCLUDED.steps;
END IF;
END $migration$;"
        );
    }

    format!("{}\n{}", create_schema(schema), schema::rewrite(&sql, schema))
}

/// The SQL that creates the schema if it is missing. `CREATE SCHEMA IF NOT EXISTS` would need the right to
/// create schemas even if it exists.
fn create_schema(name: &str) -> String {
    let name = schema::quote(name);
    format!(
        "DO $schema$ BEGIN IF to_regnamespace('{name}') IS NULL THEN CREATE SCHEMA {name}; END IF; END $schema$;"
    )
}

/// Makes one attempt: checks without a lock whether steps are missing, and if so applies them.
async fn apply(
    postgres: &Postgres,
    client: &mut Client,
    pattern: &str,
    steps: &[&str],
) -> Result<(), DriverError> {
    // The first transaction only reads: most services find all steps applied, and have no right to create
    // anything.
    let transaction = client
        .build_transaction()
        .isolation_level(IsolationLevel::ReadCommitted)
        .start()
        .await?;

    let counted = applied_steps(postgres, &transaction, pattern).await;
    transaction.rollback().await?;

    match counted {
        Ok(done) if done >= steps.len() => return Ok(()),
        Err(error)
            if !matches!(
                error.code(),
                Some(&SqlState::UNDEFINED_TABLE | &SqlState::INVALID_SCHEMA_NAME)
            ) =>
        {
            return Err(error);
        }
        _ => {}
    }

    // The second transaction applies the steps. Under READ COMMITTED, it sees what the last holder of the
    // lock has committed.
    let transaction = client
        .build_transaction()
        .isolation_level(IsolationLevel::ReadCommitted)
        .start()
        .await?;

    // The advisory lock does not work on every server that speaks this protocol, so a race is possible
    // nevertheless. A step that waits for a table blocks the statements of running services, so it gives up
    // after 2 s.
    transaction
        .batch_execute(&format!("SELECT {LOCK}; SET LOCAL lock_timeout = '2s'"))
        .await?;
    transaction
        .batch_execute(&create_schema(postgres.schema()))
        .await?;
    transaction
        .batch_execute(&postgres.sql(CREATE_FORMAT_TABLE))
        .await?;

    let done = applied_steps(postgres, &transaction, pattern).await?;
    for step in steps.iter().skip(done) {
        transaction.batch_execute(&postgres.sql(step)).await?;
    }

    let steps = i32::try_from(steps.len().max(done)).unwrap_or(i32::MAX);
    let insert = "INSERT INTO patterns.format1 VALUES ($1, $2) ON CONFLICT (pattern) DO UPDATE SET steps = EXCLUDED.steps";

    transaction
        .execute_typed(
            &postgres.sql(insert),
            &[(&pattern, Type::TEXT), (&steps, Type::INT4)],
        )
        .await?;

    transaction.commit().await
}

/// The number of steps that the database has.
async fn applied_steps(
    postgres: &Postgres,
    client: &(impl tokio_postgres::GenericClient + Sync),
    pattern: &str,
) -> Result<usize, DriverError> {
    let select = postgres.sql("SELECT steps FROM patterns.format1 WHERE pattern = $1");
    let rows = client.query_typed(&select, &[(&pattern, Type::TEXT)]).await?;
    let steps = rows.first().and_then(|row| column::<i32>("migrate", row, 0).ok());
    Ok(steps.and_then(|steps| usize::try_from(steps).ok()).unwrap_or(0))
}

/// Whether the code is one of those that a server returns if two processes create the same thing, or if a
/// table is in use.
fn is_race(code: &SqlState) -> bool {
    [
        SqlState::UNIQUE_VIOLATION,
        SqlState::INTERNAL_ERROR,
        SqlState::LOCK_NOT_AVAILABLE,
        SqlState::DUPLICATE_TABLE,
        SqlState::DUPLICATE_SCHEMA,
        SqlState::DUPLICATE_OBJECT,
        SqlState::DUPLICATE_FUNCTION,
        SqlState::T_R_SERIALIZATION_FAILURE,
        SqlState::T_R_DEADLOCK_DETECTED,
    ]
    .contains(code)
}
