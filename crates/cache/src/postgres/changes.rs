//! Invalidates entries whose rows other programs write.

use std::{str::FromStr, time::Duration};

use backends::{
    Backoff, Error, ErrorKind, Result,
    tokio_postgres_0_7::{column, tokio_postgres::types::Type},
};
use tokio::time::{Instant, sleep};

use super::{BACKEND, PostgresSource, version};
use crate::{Cache, Floor, Key, Source, Store, WriteError};

const EVERY: Duration = Duration::from_millis(100);
const BACKOFF: Backoff = Backoff::new(EVERY, Duration::from_secs(5));
const TRIM_EVERY: Duration = Duration::from_secs(60);
/// A snapshot in which no transaction is visible.
const NOTHING: &str = "1:1:";

impl<K, V, T> Cache<K, V, PostgresSource<K, V>, T>
where
    K: Key + FromStr,
    V: Clone + Send + Sync + 'static,
    PostgresSource<K, V>: Source<K, V>,
    T: Store<K, V>,
{
    /// Invalidates the entries of rows that other programs write, at most some 100 ms after their commit, until the cache is closed. This also
    /// finds the writes of a process that ended before it could invalidate. Run it as a task beside the cache.
    ///
    /// The table needs the trigger of [`PostgresSource::changes`]. Changes are kept for an hour. If no process has called this for longer, or the
    /// server lost writes in a failover, entries stay until they expire.
    ///
    /// ```no_run
    /// # use cache::{Cache, Memory, PostgresSource};
    /// # async fn f(users: PostgresSource<i64, String>) -> Result<(), Box<dyn std::error::Error>> {
    /// let cache = Cache::builder(users, Memory::builder().capacity(100_000).build()?).build()?;
    /// let follower = cache.clone();
    /// tokio::spawn(async move { follower.follow_changes().await });
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// `Corrupt` if a key of the table is not a valid key of the cache. It continues after errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn follow_changes(&self) -> Result<()> {
        let (mut seen, mut backoff) = (NOTHING.to_owned(), BACKOFF);
        let (mut trimmed, mut trim_below) = (Instant::now(), NOTHING.to_owned());
        loop {
            match self.source().changes_since(&seen).await {
                Ok((now, changes)) => {
                    for (key, floor) in changes {
                        let corrupt = |_| {
                            let text = format!("{key:?} is not a valid key of the cache");
                            Error::new(ErrorKind::Corrupt, BACKEND, "follow", text)
                        };
                        // The cache repeats invalidations that fail.
                        if let Err(WriteError::Closed(_)) =
                            self.invalidate(&key.parse().map_err(corrupt)?, floor).await
                        {
                            return Ok(());
                        }
                    }
                    (seen, backoff) = (now, BACKOFF);
                }
                Err(error) if error.kind() == ErrorKind::Closed => return Ok(()),
                Err(_) => sleep(backoff.pause()).await,
            }
            if trimmed.elapsed() >= TRIM_EVERY {
                // Other followers have had a minute to see these.
                let _ = self.source().trim(&trim_below).await;
                (trimmed, trim_below) = (Instant::now(), seen.clone());
            }
            sleep(EVERY).await;
            if self.0.is_closed() {
                return Ok(());
            }
        }
    }
}

impl<K, V> PostgresSource<K, V> {
    /// The keys of rows that were written after the snapshot `seen`, and the new snapshot. Transactions that commit late are in the next one.
    async fn changes_since(&self, seen: &str) -> Result<(String, Vec<(String, Floor)>)> {
        let sql = "SELECT pg_current_snapshot()::text, c.key, c.version FROM (VALUES (1)) always LEFT JOIN (
                SELECT key, max(version) AS version FROM patterns.row_changes1
                WHERE source = to_regclass($1) AND change >= pg_snapshot_xmin($2::text::pg_snapshot)
                    AND NOT pg_visible_in_snapshot(change, $2::text::pg_snapshot)
                GROUP BY key
             ) c ON true";
        let rows =
            self.postgres.query("follow", sql, &[(&self.table, Type::TEXT), (&seen, Type::TEXT)]).await;
        let (mut now, mut changes) = (seen.to_owned(), Vec::new());
        for row in rows.map_err(Error::of_read)? {
            now = column("follow", &row, 0)?;
            if let Some(key) = column::<Option<String>>("follow", &row, 1)? {
                changes.push((key, Floor::below(version(column("follow", &row, 2)?)?)));
            }
        }
        Ok((now, changes))
    }

    async fn trim(&self, seen: &str) -> Result<()> {
        let sql = "DELETE FROM patterns.row_changes1 WHERE source = to_regclass($1)
             AND change < pg_snapshot_xmin($2::text::pg_snapshot) AND at < now() - interval '1 hour'";
        self.postgres.query("trim", sql, &[(&self.table, Type::TEXT), (&seen, Type::TEXT)]).await.map(drop)
    }
}
