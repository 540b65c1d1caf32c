//! Checks that a transaction can still commit, because the drivers do not report a `COMMIT` that rolls back.

#[cfg(feature = "tokio-postgres-0_7")]
use tokio_postgres::GenericClient;

use super::{Statement, Transaction};
#[cfg(feature = "tokio-postgres-0_7")]
use crate::postgres::{Phase, postgres_error};
use crate::{Postgres, Result};

const OP: &str = "verify";
/// Unlike a query, this also fails outside a transaction. It needs no permission, and reads no table.
const SAVEPOINT: &str = "SAVEPOINT patterns_verify";

impl Postgres {
    /// Checks that a transaction of `sqlx` or [another driver](Transaction) is still open and not aborted. Call this
    /// right before you commit.
    ///
    /// After any SQL error, such as a unique violation, PostgreSQL aborts the transaction and answers `COMMIT` with a
    /// rollback. Both `sqlx` and `tokio-postgres` return `Ok` for that. So if your code ignores an SQL error, a job
    /// can be acknowledged although nothing was stored. To continue after an error that you expect, run the statement
    /// in a savepoint and roll back to it, or avoid the error with `ON CONFLICT`.
    ///
    /// ```no_run
    /// # #[cfg(feature = "sqlx-0_9")] mod example {
    /// # use backends::__private::transaction::sqlx;
    /// use backends::{HandlerResult, Postgres};
    ///
    /// async fn pay(pool: &sqlx::PgPool, postgres: &Postgres) -> HandlerResult {
    ///     let mut tx = pool.begin().await?;
    ///     sqlx::query("INSERT INTO payments (cents) VALUES (500)").execute(&mut *tx).await?;
    ///     postgres.verify_tx(&mut tx).await?;
    ///     Ok(tx.commit().await?)
    /// }
    /// # }
    /// ```
    ///
    /// The check sets a savepoint in `tx`, which takes one round trip and no connection of this pool. Call it once
    /// per transaction, because many savepoints with writes between them slow the server down.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable) with [`Retry::Safe`](crate::Retry::Safe) if the transaction is
    /// aborted or has ended. Roll it back and retry it from the start, because the ignored error may have been a
    /// deadlock. If it has ended, any statements that you ran after its end were committed one by one.
    ///
    /// Also fails if the connection is broken.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, roll the transaction back.
    pub async fn verify_tx(&self, tx: &mut impl Transaction) -> Result<()> {
        let checked = tx.run(&Statement::without_parameters(self, SAVEPOINT)).await;
        checked.map(drop).map_err(|error| error.into_error(OP))
    }

    /// Checks that a transaction of `tokio-postgres` is still open and not aborted. Call this right before you commit.
    /// See [`verify_tx`](Self::verify_tx) for why `commit` does not tell you.
    ///
    /// # Errors
    ///
    /// The same as [`verify_tx`](Self::verify_tx). A client that is outside a transaction fails the check.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, roll the transaction back.
    #[cfg(feature = "tokio-postgres-0_7")]
    pub async fn verify_in(&self, tx: &(impl GenericClient + Sync)) -> Result<()> {
        let checked = tx.batch_execute(SAVEPOINT).await;
        checked.map_err(|error| postgres_error(OP, Phase::Statement, error))
    }
}
