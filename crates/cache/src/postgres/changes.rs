//! Invalidates the entries of rows that other programs write to PostgreSQL.
//!
//! A trigger logs each write in the table `row_changes1`, with its transaction id, version and key. That log
//! is read by the *follower*, a call of `follow_changes`. Transactions do not commit in the order of their
//! ids, so it cannot simply continue after the highest id. It polls the server's *snapshot*, which says which
//! transactions have ended, and reads the changes of those that have ended since the last poll, page by page.

use std::{collections::BTreeMap, ops::Range, str::FromStr, time::Duration};

use backends::{
    __private::{
        Pauses,
        postgres::{
            Value, column,
            tokio_postgres::{Error as DriverError, types::Type},
        },
        quote,
    },
    Error, ErrorKind, Result,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{BACKEND, PostgresSource, key::KeyType, snapshot::Snapshot, to_version};
use crate::{Cache, Floor, Key, Source, Store, WriteError};

const OP: &str = "follow";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const BACKOFF: Pauses = Pauses::new(POLL_INTERVAL, Duration::from_secs(5));
/// How often the triggers are checked, and old changes deleted.
const MAINTENANCE_INTERVAL: Duration = Duration::from_mins(1);
/// The changes that one statement reads.
const PAGE_SIZE: u16 = 2_000;
/// The changes that one statement deletes.
const TRIM_BATCH: i64 = 5_000;
/// The invalidations that one task makes. Each may take a round trip to the store, so a page is split over
/// several concurrent tasks.
const INVALIDATIONS_PER_TASK: usize = 64;
/// How many keys one call adds to the membership filter.
const MAX_ANNOUNCED_AT_ONCE: usize = 256;
/// How many keys may wait for a filter that fails. Further changes wait in the log.
const MAX_UNANNOUNCED: usize = 1_000_000;

/// The `oid` under which the changes of the table `$1` are logged. For a partition, it is that of its root.
const TABLE_OID: &str = "coalesce(pg_partition_root(to_regclass($1)), to_regclass($1))::oid";

/// How far the follower has come.
#[derive(Default)]
struct Progress {
    /// The changes of these transactions are handled, except for `pending`.
    seen: Snapshot,
    /// The ranges of transaction ids that have ended, and whose changes are not yet handled, in ascending
    /// order.
    pending: Vec<Range<i64>>,
    /// The last version that is handled of the first pending transaction.
    last_version: Option<i64>,
    last_maintenance: Option<Maintenance>,
    /// Old changes of the transactions below this one are being deleted.
    trim_below: Option<i64>,
}

/// The keys of changed rows that the membership filter does not have yet. They wait here, so that a filter that is
/// down or overloaded holds up no invalidations.
struct Unannounced<K> {
    keys: Vec<K>,
    /// Starts small after a failure, in case the filter takes only a few keys at once.
    batch_len: usize,
    backoff: Pauses,
    next_attempt: Instant,
}

/// When the triggers were checked, and how far the follower had come.
#[derive(Clone, Copy)]
struct Maintenance {
    at: Instant,
    oldest_unhandled: i64,
}

/// What the catalogue says about the triggers of a table.
struct Triggers {
    logs_writes: bool,
    logs_truncation: bool,
    /// Whether tables other than partitions inherit from it. Its triggers do not see their rows.
    has_children: bool,
}

/// One logged write.
struct Change {
    transaction: i64,
    version: i64,
    key: String,
}

impl<K, V, T> Cache<K, V, PostgresSource<K, V>, T>
where
    K: Key + FromStr,
    V: Clone + Send + Sync + 'static,
    PostgresSource<K, V>: Source<K, V>,
    T: Store<K, V>,
{
    /// Watches the table, and invalidates a cached entry when another program writes its row. This happens about
    /// 100 ms after the commit. It also covers writes from a process that died before it could invalidate the
    /// entry. If the cache has a membership filter, the row's key is added to it, so a `Local` filter can be used with
    /// `Builder::sees_all_writes`. The method runs until the cache is closed, so spawn it as a task.
    ///
    /// The table needs the triggers from [`PostgresSource::changes`]. Changes are processed in order, so a bulk
    /// write delays later changes. The change log is kept for an hour. If no process runs this method for longer
    /// than that, or the server loses writes in a failover, the affected entries stay cached until they expire.
    ///
    /// ```no_run
    /// # use cache::{Cache, Memory, PostgresSource};
    /// # async fn f(users: PostgresSource<i64, String>) -> Result<(), Box<dyn std::error::Error>> {
    /// let cache = Cache::builder(users, Memory::builder().max_capacity(100_000).build()?).build()?;
    /// let follower = cache.clone();
    /// tokio::spawn(async move {
    ///     if let Err(error) = follower.follow_changes().await {
    ///         eprintln!("entries may be stale: {error}");
    ///     }
    /// });
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`Config`](ErrorKind::Config) if the trigger is missing, if other tables inherit from this one with
    ///   `INHERITS`, or if the database user is not allowed to read the change log.
    /// - [`Corrupt`](ErrorKind::Corrupt) if a key in the table is not a valid cache key. Integers outside the range
    ///   of `K` are skipped instead.
    ///
    /// The method keeps running after connection errors, errors of the store or the filter, and failures to delete old
    /// changes. It logs all of them.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn follow_changes(&self) -> Result<()> {
        let mut progress = Progress::default();
        let mut backoff = BACKOFF;
        let mut unannounced = Unannounced {
            keys: Vec::new(),
            batch_len: MAX_ANNOUNCED_AT_ONCE,
            backoff: BACKOFF,
            next_attempt: Instant::now(),
        };

        while !self.inner.is_closed() {
            match self.follow_page(&mut progress, &mut unannounced).await {
                Ok(()) => backoff = BACKOFF,
                Err(error) if error.kind() == ErrorKind::Closed => break,
                Err(error) if is_permanent(&error) => {
                    self.warn(
                        "stopped following changes, so writes by other programs no longer invalidate entries",
                        &error,
                    );
                    return Err(error);
                }
                Err(error) => {
                    self.warn("cannot follow changes to the table, retrying", &error);
                    sleep(backoff.pause()).await;
                }
            }

            self.announce_if_due(&mut unannounced).await;
            if progress.pending.is_empty() || unannounced.keys.len() >= MAX_UNANNOUNCED {
                sleep(POLL_INTERVAL).await;
            }
        }

        Ok(())
    }

    /// Handles the next changes. After an error, the next call handles the same ones.
    async fn follow_page(&self, progress: &mut Progress, unannounced: &mut Unannounced<K>) -> Result<()> {
        if unannounced.keys.len() >= MAX_UNANNOUNCED {
            return Ok(());
        }

        self.maintain(progress).await?;

        if progress.pending.is_empty() {
            progress.advance_to(self.source().snapshot().await?);
        }

        if progress.pending.is_empty() {
            return Ok(());
        }

        let changes = self.source().read_changes(progress).await?;
        let invalidations = self.invalidations_of(&changes)?;
        self.invalidate_all(&invalidations).await?;

        if !self.inner.filter.is_disabled() {
            unannounced
                .keys
                .extend(invalidations.into_iter().map(|(key, _)| key));
        }
        progress.advance_past(&changes);
        Ok(())
    }

    /// Adds the waiting keys to the filter, unless it has failed too recently.
    async fn announce_if_due(&self, unannounced: &mut Unannounced<K>) {
        while !unannounced.keys.is_empty() && Instant::now() >= unannounced.next_attempt {
            let start = unannounced.keys.len().saturating_sub(unannounced.batch_len);

            match self.inner.filter.announce(&unannounced.keys[start..]).await {
                Ok(announced) => {
                    announced.settle();
                    unannounced.keys.truncate(start);
                    unannounced.batch_len = (2 * unannounced.batch_len).min(MAX_ANNOUNCED_AT_ONCE);
                    unannounced.backoff = BACKOFF;
                }
                Err(error) => {
                    self.warn(
                        "cannot add the keys of changed rows to the filter, retrying",
                        &error,
                    );
                    unannounced.batch_len = 1;
                    unannounced.next_attempt = Instant::now() + unannounced.backoff.pause();
                }
            }
        }
    }

    /// Returns the key and the floor of each row in `changes`.
    fn invalidations_of(&self, changes: &[Change]) -> Result<Vec<(K, Floor)>> {
        // A row that is written often is invalidated once.
        let mut latest: BTreeMap<&str, &Change> = BTreeMap::new();
        for change in changes {
            let entry = latest.entry(&change.key).or_insert(change);
            if entry.version < change.version {
                *entry = change;
            }
        }

        let mut invalidations = Vec::with_capacity(latest.len());
        for change in latest.into_values() {
            invalidations.extend(self.key_and_floor(change)?);
        }
        Ok(invalidations)
    }

    /// Makes all `invalidations`, in concurrent tasks.
    async fn invalidate_all(&self, invalidations: &[(K, Floor)]) -> Result<()> {
        let mut tasks = JoinSet::new();
        for chunk in invalidations.chunks(INVALIDATIONS_PER_TASK) {
            tasks.spawn(self.clone().invalidate_each(chunk.to_vec()));
        }

        while let Some(joined) = tasks.join_next().await {
            // A task panicked, or was cancelled.
            let Ok(result) = joined else {
                let message = "an invalidation task panicked or was cancelled";
                return Err(Error::new(ErrorKind::Unavailable, BACKEND, OP, message));
            };
            result?;
        }

        Ok(())
    }

    /// Invalidates one key after the other. Fails only if an invalidation is lost: the cache itself retries
    /// those that it has queued.
    async fn invalidate_each(self, invalidations: Vec<(K, Floor)>) -> Result<()> {
        for (key, floor) in invalidations {
            let result = self.inner.invalidate(&key, floor).await;
            if let Err(WriteError::Closed(error) | WriteError::NotInvalidated { error, queued: false }) =
                result
            {
                return Err(error);
            }
        }

        Ok(())
    }

    /// Returns the key of a change, and its *floor*: the highest version that it has made stale.
    ///
    /// Returns `None` for a row that can have no entry, such as the row -1 in a cache of `u64`.
    fn key_and_floor(&self, change: &Change) -> Result<Option<(K, Floor)>> {
        let key_type = self.source().table.key_type;
        let Some(key) = key_type
            .literal(&change.key)
            .and_then(|literal| literal.parse().ok())
        else {
            // If the column and `K` are both integers, the key is only out of the range of `K`. Parsing "1"
            // is the test for `K`, since `FromStr` tells nothing else about it.
            let cache_has_integer_keys = "1".parse::<K>().is_ok();
            if key_type == KeyType::Integer && cache_has_integer_keys {
                return Ok(None);
            }

            let text = format!(
                "cannot invalidate a changed row: its key {} cannot be parsed as the key type of the cache",
                quote(&change.key)
            );
            return Err(Error::new(ErrorKind::Corrupt, BACKEND, OP, text));
        };

        Ok(Some((key, Floor::below(to_version(change.version)?))))
    }

    /// Checks the triggers and deletes old changes, if that is due.
    async fn maintain(&self, progress: &mut Progress) -> Result<()> {
        let source = self.source();
        let previous = progress.last_maintenance;

        if previous.is_none_or(|previous| previous.at.elapsed() >= MAINTENANCE_INTERVAL) {
            let triggers = source.triggers().await?;
            source.check_triggers(&triggers)?;

            // Warn only once.
            if !triggers.logs_truncation && previous.is_none() {
                self.warn(
                    "a TRUNCATE will not invalidate cached entries",
                    &source.missing_trigger("TRUNCATE"),
                );
            }

            // Delete only changes that this follower had handled at the previous maintenance. Other followers
            // have had a whole interval to see them. A standby cannot delete.
            progress.trim_below = match previous {
                Some(previous) if !source.table.is_on_standby => Some(previous.oldest_unhandled),
                _ => None,
            };
            progress.last_maintenance = Some(Maintenance {
                at: Instant::now(),
                oldest_unhandled: progress.oldest_unhandled(),
            });
        }

        // Delete one batch in each call, until none is left.
        if let Some(below) = progress.trim_below.take() {
            match source.trim(below).await {
                Ok(0) => {}
                Ok(_) => progress.trim_below = Some(below),
                Err(error) => self.warn("cannot delete old changes from the change log", &error),
            }
        }

        Ok(())
    }

    fn warn(&self, consequence: &str, error: &Error) {
        tracing::warn!(cache = &*self.inner.name, %error, "{consequence}");
    }
}

impl Progress {
    /// Makes the transactions that have ended since the last snapshot pending.
    fn advance_to(&mut self, current: Snapshot) {
        // After a failover to a replica that lagged, transaction ids are given out again, so the follower
        // starts over.
        if current.end < self.seen.end {
            self.seen = Snapshot::default();
        }

        self.pending = current.ended_since(&self.seen);
        self.last_version = None;
        self.seen = current;
    }

    /// Records that a page of changes is handled. A page that is not full was the last one.
    fn advance_past(&mut self, changes: &[Change]) {
        let is_page_full = changes.len() >= PAGE_SIZE.into();
        let last = match changes.last() {
            Some(last) if is_page_full => last,
            _ => {
                self.pending.clear();
                return;
            }
        };

        // Continue within the transaction of the last change, after its version.
        self.pending.retain(|range| range.end > last.transaction);
        if let Some(first) = self.pending.first_mut() {
            first.start = last.transaction;
        }
        self.last_version = Some(last.version);
    }

    /// The changes of all transactions below this id are handled.
    fn oldest_unhandled(&self) -> i64 {
        let oldest_running = self.seen.oldest_running();
        self.pending
            .first()
            .map_or(oldest_running, |range| range.start.min(oldest_running))
    }
}

impl<K, V> PostgresSource<K, V> {
    async fn snapshot(&self) -> Result<Snapshot> {
        let sql = "SELECT pg_current_snapshot()::text, pg_is_in_recovery()";
        let rows = self.postgres.query(OP, sql, &[]).await?;
        let row = rows.first().ok_or_else(|| Error::unexpected_reply(BACKEND, OP))?;
        let text = column(OP, row, 0)?;
        let is_on_standby = column(OP, row, 1)?;
        Snapshot::parse(text, is_on_standby).ok_or_else(|| Error::unexpected_reply(BACKEND, OP))
    }

    /// Reads the next page of changes of the pending transactions.
    async fn read_changes(&self, progress: &Progress) -> Result<Vec<Change>> {
        let (starts, ends): (Vec<i64>, Vec<i64>) = progress
            .pending
            .iter()
            .map(|range| (range.start, range.end))
            .unzip();

        // -1 is below every version.
        let last_version = progress.last_version.unwrap_or(-1);
        let sql = format!(
            "SELECT change, version, key FROM patterns.row_changes_in1({TABLE_OID}, $2, $3, $4, {PAGE_SIZE})"
        );

        let values: [Value<'_>; 4] = [
            (&self.table.name, Type::TEXT),
            (&starts, Type::INT8_ARRAY),
            (&ends, Type::INT8_ARRAY),
            (&last_version, Type::INT8),
        ];

        let mut changes = Vec::new();
        for row in self.postgres.query(OP, &sql, &values).await? {
            changes.push(Change {
                transaction: column(OP, &row, 0)?,
                version: column(OP, &row, 1)?,
                key: column(OP, &row, 2)?,
            });
        }

        Ok(changes)
    }

    /// Reads which triggers the table has.
    async fn triggers(&self) -> Result<Triggers> {
        // `tgenabled` is `O` or `A` for a trigger that fires in ordinary sessions. `tgargs` holds its
        // argument, the key column, followed by a zero byte.
        let sql = "SELECT coalesce(bool_or(tgfoid = 'patterns.row_changed1'::regproc), false),
                coalesce(bool_or(tgfoid = 'patterns.rows_truncated1'::regproc), false),
                EXISTS (SELECT FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid WHERE inhparent = to_regclass($1) AND NOT c.relispartition)
            FROM pg_trigger WHERE tgrelid = to_regclass($1) AND tgenabled IN ('O', 'A')
                AND tgargs = convert_to($2, getdatabaseencoding()) || decode('00', 'hex')";

        let rows = self
            .postgres
            .query(
                OP,
                sql,
                &[(&self.table.name, Type::TEXT), (&self.table.key, Type::TEXT)],
            )
            .await?;

        let row = rows.first().ok_or_else(|| Error::unexpected_reply(BACKEND, OP))?;
        Ok(Triggers {
            logs_writes: column(OP, row, 0)?,
            logs_truncation: column(OP, row, 1)?,
            has_children: column(OP, row, 2)?,
        })
    }

    /// Fails unless the triggers log every write of the table's rows.
    fn check_triggers(&self, triggers: &Triggers) -> Result<()> {
        if triggers.has_children {
            let text = format!(
                "follow_changes cannot detect writes to tables that inherit from {}; use PARTITION BY instead of INHERITS, or a separate cache for each child table",
                self.name
            );
            return Err(Error::new(ErrorKind::Config, BACKEND, OP, text));
        }

        if !triggers.logs_writes {
            return Err(self.missing_trigger("writes"));
        }
        Ok(())
    }

    fn missing_trigger(&self, event: &str) -> Error {
        let remedy = Self::changes(&self.table.function_schema, &self.name, &self.table.key);
        let remedy = remedy.lines().map(str::trim).collect::<Vec<_>>().join(" ");
        let text = format!(
            "no trigger records {event} in {}, but follow_changes needs one; run: {remedy}",
            self.name
        );
        Error::new(ErrorKind::Config, BACKEND, OP, text)
    }

    /// Deletes up to `TRIM_BATCH` changes that are older than an hour, of transactions below `below`. Returns
    /// their number.
    async fn trim(&self, below: i64) -> Result<i64> {
        let sql = format!(
            "WITH gone AS (
                DELETE FROM patterns.row_changes1 WHERE at < now() - interval '1 hour' AND ctid = ANY (ARRAY(
                    SELECT ctid FROM patterns.row_changes1 WHERE source = {TABLE_OID} AND change < $2::text::xid8
                    ORDER BY change, version LIMIT {TRIM_BATCH}
                )) RETURNING 1
             )
             SELECT count(*) FROM gone"
        );

        let rows = self
            .postgres
            .query(
                "trim",
                &sql,
                &[(&self.table.name, Type::TEXT), (&below, Type::INT8)],
            )
            .await?;

        rows.first().map_or(Ok(0), |row| column("trim", row, 0))
    }
}

/// Whether only a change of the database or of the program can end an error. A refused login is not such an
/// error: passwords are rotated.
fn is_permanent(error: &Error) -> bool {
    // Classes of SQLSTATE codes, for a missing right, table or function, and for a missing schema.
    const SYNTAX_OR_ACCESS: &str = "42";
    const INVALID_SCHEMA: &str = "3F";

    let driver_error = error
        .cause()
        .and_then(|cause| cause.downcast_ref::<DriverError>());
    let Some(driver_error) = driver_error else {
        // Of the other errors, only those of this source are permanent, such as a missing trigger or an
        // invalid key.
        return error.backend() == BACKEND && matches!(error.kind(), ErrorKind::Config | ErrorKind::Corrupt);
    };

    let class = driver_error.code().and_then(|state| state.code().get(..2));
    matches!(class, Some(SYNTAX_OR_ACCESS | INVALID_SCHEMA))
}
