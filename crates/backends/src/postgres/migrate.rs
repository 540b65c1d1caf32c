//! Creates the tables and functions of a pattern in PostgreSQL, also if several processes do so at the same
//! time.
//!
//! A *pattern* is a library of this workspace, such as `saga`. It has a list of steps: SQL scripts, to which
//! releases only ever append. The table `patterns.format1` records how many of them a database has. Missing
//! ones run in one transaction, under an advisory lock.

use std::{fmt::Write, sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tokio_postgres::{
    Client, Error as DriverError, IsolationLevel, Transaction, error::SqlState, types::Type,
};

use super::{BACKEND, Phase, Postgres, column, pool::Pool, postgres_error, schema};
use crate::{
    __private::{Pauses, compile_once},
    Error, ErrorKind, Result,
};

/// How long the steps may take. They wait for other processes that apply them.
const MIGRATION_TIMEOUT: Duration = Duration::from_mins(1);
/// The least time for the check whether steps are missing, which takes three round trips.
const MIN_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Pauses after another process was faster.
const BACKOFF: Pauses = Pauses::new(Duration::from_millis(10), Duration::from_secs(1));
/// How often an attempt is repeated that lost a race with another process.
const MAX_RETRIES: usize = 10;

/// Lets one process at a time apply steps. The number is the key of the lock, and has to be the same in all
/// processes.
const LOCK: &str = "pg_advisory_xact_lock(7310579629371452)";

/// Creates the table that records the steps.
const CREATE_FORMAT_TABLE: &str =
    "CREATE TABLE IF NOT EXISTS patterns.format1 (pattern text PRIMARY KEY, steps int NOT NULL);";

/// What to do if a step creates something that exists. The steps do not adopt it, because it may be the application's
/// own, or come from another release.
const LOST_ROWS_ADVICE: &str = "if a schema-only dump or a truncation has emptied patterns.format1, restore its rows, or in a test database drop its schema";

/// Applies the steps that the database lacks. The pool remembers a success, so a later call sends no request.
pub(super) fn migrate(
    postgres: &Postgres,
    pool: &Arc<Pool>,
    pattern: &'static str,
    steps: &[&str],
) -> impl Future<Output = Result<()>> {
    compile_once(run_migration(postgres, pool, pattern, steps))
}

async fn run_migration(
    postgres: &Postgres,
    pool: &Arc<Pool>,
    pattern: &'static str,
    steps: &[&str],
) -> Result<()> {
    if pool.is_migrated(pattern, steps.len()) {
        return Ok(());
    }

    let mut connection = pool.take("migrate").await?;
    let mut backoff = BACKOFF;

    let mut retries_left = MAX_RETRIES;
    loop {
        let result = try_migrate(postgres, pool, &mut connection, pattern, steps).await?;
        let Err(error) = result else { break };

        let has_lost_race = error.code().is_some_and(is_race);
        if !has_lost_race || retries_left == 0 {
            return Err(migration_error(postgres, pattern, error));
        }

        retries_left -= 1;
        sleep(backoff.pause()).await;
    }

    // The transactions have ended, so the pool need not reset the session.
    connection.mark_clean();
    pool.mark_migrated(pattern, steps.len());
    Ok(())
}

/// Returns the SQL that [`Postgres::migrate`] runs, to include in your own migrations.
///
/// Pass the URL's schema as `schema`, which is `patterns` by default. Steps that have already run are skipped,
/// so the SQL from a later version also upgrades an existing database.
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
EXCEPTION WHEN duplicate_table OR duplicate_column OR duplicate_function THEN
RAISE USING ERRCODE = SQLSTATE, MESSAGE = '{LOST_ROWS_ADVICE}: ' || SQLERRM;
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

/// Makes one attempt: checks without a lock whether steps are missing, and if so applies them. The outer error
/// is a timeout.
async fn try_migrate(
    postgres: &Postgres,
    pool: &Pool,
    client: &mut Client,
    pattern: &str,
    steps: &[&str],
) -> Result<Result<(), DriverError>> {
    // The check waits for no other process, so only a silent server makes it last.
    let check = is_up_to_date(postgres, client, pattern, steps.len());
    let Ok(checked) = timeout(pool.request_timeout.max(MIN_CHECK_TIMEOUT), check).await else {
        return Err(Error::new(ErrorKind::Timeout, BACKEND, "migrate", "no reply in time").mark_idempotent());
    };
    if !matches!(checked, Ok(false)) {
        return Ok(checked.map(drop));
    }

    let applied = apply_missing_steps(postgres, client, pattern, steps);
    timeout(MIGRATION_TIMEOUT, applied).await.map_err(|_| {
        let text = "another process has locked the tables";
        Error::new(ErrorKind::Unavailable, BACKEND, "migrate", text)
    })
}

/// Whether the database has all steps. This only reads: most services find them applied, and have no right to
/// create anything.
async fn is_up_to_date(
    postgres: &Postgres,
    client: &mut Client,
    pattern: &str,
    step_count: usize,
) -> Result<bool, DriverError> {
    let transaction = begin_read_committed(client).await?;
    let applied = applied_steps(postgres, &transaction, pattern).await;
    // An error in `applied` is examined only below, because a missing table is no failure.
    transaction.rollback().await?;

    match applied {
        Ok(count) => Ok(count >= step_count),
        Err(error) if is_table_missing(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Takes the lock, applies the steps that are still missing then, and records their number.
async fn apply_missing_steps(
    postgres: &Postgres,
    client: &mut Client,
    pattern: &str,
    steps: &[&str],
) -> Result<(), DriverError> {
    // Under READ COMMITTED, the transaction sees what the last holder of the lock has committed.
    let transaction = begin_read_committed(client).await?;

    // The advisory lock does not work on every server that speaks this protocol, so the caller still has to
    // handle races. The `lock_timeout` is for steps that wait for a table: such a step blocks the statements
    // of running services meanwhile.
    transaction
        .batch_execute(&format!("SELECT {LOCK}; SET LOCAL lock_timeout = '2s'"))
        .await?;
    transaction
        .batch_execute(&create_schema(postgres.schema()))
        .await?;
    transaction
        .batch_execute(&postgres.with_schema(CREATE_FORMAT_TABLE))
        .await?;

    let applied = applied_steps(postgres, &transaction, pattern).await?;
    for step in steps.iter().skip(applied) {
        transaction.batch_execute(&postgres.with_schema(step)).await?;
    }

    // A later release may have applied more steps than this one knows. Its number must not be lowered.
    let step_count = i32::try_from(steps.len().max(applied)).unwrap_or(i32::MAX);
    let insert = "INSERT INTO patterns.format1 VALUES ($1, $2) ON CONFLICT (pattern) DO UPDATE SET steps = EXCLUDED.steps";

    transaction
        .execute_typed(
            &postgres.with_schema(insert),
            &[(&pattern, Type::TEXT), (&step_count, Type::INT4)],
        )
        .await?;

    transaction.commit().await
}

async fn begin_read_committed(client: &mut Client) -> Result<Transaction<'_>, DriverError> {
    client
        .build_transaction()
        .isolation_level(IsolationLevel::ReadCommitted)
        .start()
        .await
}

/// The number of steps that the database has.
async fn applied_steps(
    postgres: &Postgres,
    client: &(impl tokio_postgres::GenericClient + Sync),
    pattern: &str,
) -> Result<usize, DriverError> {
    let select = postgres.with_schema("SELECT steps FROM patterns.format1 WHERE pattern = $1");
    let rows = client.query_typed(&select, &[(&pattern, Type::TEXT)]).await?;
    // A pattern without a row has no steps yet.
    let steps = rows.first().and_then(|row| column::<i32>("migrate", row, 0).ok());
    Ok(steps.and_then(|steps| usize::try_from(steps).ok()).unwrap_or(0))
}

fn migration_error(postgres: &Postgres, pattern: &str, error: DriverError) -> Error {
    if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) {
        let advice = format!(
            "to create the tables of {pattern}, run the SQL from `patterns migration` or grant the documented privileges"
        );
        return postgres_error("migrate", Phase::Statement, error).about(&advice);
    }

    if exists_already(&error) {
        return postgres_error("migrate", Phase::Statement, error)
            .about(&postgres.with_schema(LOST_ROWS_ADVICE));
    }
    postgres_error("migrate", Phase::Statement, error).mark_idempotent()
}

/// Whether a step has failed as it would if it ran twice. The SQL of [`migration`] catches the same errors.
fn exists_already(error: &DriverError) -> bool {
    matches!(
        error.code(),
        Some(&SqlState::DUPLICATE_TABLE | &SqlState::DUPLICATE_COLUMN | &SqlState::DUPLICATE_FUNCTION)
    )
}

fn is_table_missing(error: &DriverError) -> bool {
    matches!(
        error.code(),
        Some(&SqlState::UNDEFINED_TABLE | &SqlState::INVALID_SCHEMA_NAME)
    )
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
