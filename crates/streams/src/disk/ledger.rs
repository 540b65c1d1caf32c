//! A persistent store of handled messages, for an inbox.
//!
//! Each message is a row of the SQLite table `streams_handled`. Its column `place` is the row id, which gives
//! the order of handling. SQLite has only signed integers, so the numbers of an `Id` are stored as the `i64`
//! with the same bits. The table `streams_claim` has the messages that are being handled. Times are in
//! milliseconds since the Unix epoch.

use std::time::Duration;

use backends::{
    __private::disk::rusqlite::{self, Connection, params},
    Disk, Result,
};
use clock::{Clock as _, WallClock};

use super::{BACKEND, MIGRATIONS, timer};
use crate::{
    dead::check_name,
    inbox::{
        Claim, Id, InboxStore,
        store::{check_retention, millis},
    },
};

/// An on-disk store for an [`Inbox`](crate::Inbox), which records the ids of handled messages in a local directory.
///
/// The ids are stored in the order in which the messages were handled, and survive `kill -9` and a power cut.
///
/// ```no_run
/// # async fn f() -> streams::Result<()> {
/// use std::time::Duration;
/// use streams::{DiskLedger, Inbox};
///
/// let disk = backends::Disk::open("/var/lib/shop").await?;
/// let store = DiskLedger::open(disk, "billing").await?.retention(Duration::from_hours(24))?;
/// let inbox = Inbox::new(store);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct DiskLedger {
    disk: Disk,
    inbox: Box<str>,
    /// `None` keeps messages for ever.
    retention: Option<Duration>,
}

/// A sequence apart from that of streams, because a release refuses a directory with steps that it does not
/// know. Rows that such a release writes have no `handled_at`.
const INBOX_MIGRATIONS: &[&str] = &["ALTER TABLE streams_handled ADD COLUMN handled_at INTEGER;
    CREATE INDEX streams_handled_at ON streams_handled (inbox, handled_at);
    CREATE TABLE streams_claim (
        inbox TEXT NOT NULL, publisher INTEGER NOT NULL, sequence INTEGER NOT NULL, owner INTEGER NOT NULL, expires_at INTEGER NOT NULL,
        PRIMARY KEY (inbox, publisher, sequence)
    ) STRICT, WITHOUT ROWID;"];

/// The duration of a claim, in a sequence of its own for the same reason. It is null in the claims of earlier releases.
const LEASE_MIGRATIONS: &[&str] = &["ALTER TABLE streams_claim ADD COLUMN lease INTEGER;"];

const SELECT_HANDLED: &str =
    "SELECT 1 FROM streams_handled WHERE inbox = ?1 AND publisher = ?2 AND sequence = ?3";

/// Old rows that are deleted with each new one. It is more than one, so that the table shrinks after a peak.
const FORGET_ROWS: i64 = 16;

/// Rows that are read at once.
const PAGE_ROWS: i64 = 10_000;

impl DiskLedger {
    /// Opens the store for the inbox named `inbox`. It keeps message ids forever, unless you set a
    /// [`retention`](Self::retention) period.
    ///
    /// # Errors
    ///
    /// The same as [`DiskStream::open`](crate::DiskStream::open).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn open(disk: Disk, inbox: &str) -> Result<Self> {
        check_name(BACKEND, "inbox", inbox)?;
        disk.migrate("streams", MIGRATIONS).await?;
        disk.migrate("streams_inbox", INBOX_MIGRATIONS).await?;
        disk.migrate("streams_inbox_leases", LEASE_MIGRATIONS).await?;

        Ok(Self {
            disk,
            inbox: inbox.into(),
            retention: None,
        })
    }

    /// Sets how long the id of a handled message is kept. Expired ids are deleted gradually as new ones are stored,
    /// so an id may be kept for longer.
    ///
    /// # Errors
    ///
    /// [`Config`](backends::ErrorKind::Config) if `retention` is zero.
    pub fn retention(mut self, retention: Duration) -> Result<Self> {
        self.retention = Some(check_retention(BACKEND, retention)?);
        Ok(self)
    }

    /// Returns the number of handled messages that are currently stored. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub async fn count(&self) -> Result<u64> {
        let inbox = self.inbox.to_string();
        let read = self.disk.read("count", move |connection| {
            let query = "SELECT count(*) FROM streams_handled WHERE inbox = ?1";
            connection.query_row(query, [&inbox], |row| row.get::<_, i64>(0))
        });
        Ok(u64::try_from(read.await?).unwrap_or(0))
    }

    /// Stores a message by `insert`, ends its claim, and forgets some old messages, in one transaction.
    async fn store(&self, insert: &'static str, id: Id) -> Result<()> {
        let (inbox, publisher, sequence) = self.key(id);
        let retention = self.retention;

        let write = self.disk.write("insert", move |connection| {
            let now = now();
            connection
                .prepare_cached(insert)?
                .execute(params![inbox, publisher, sequence, now])?;
            connection
                .prepare_cached(
                    "DELETE FROM streams_claim WHERE inbox = ?1 AND publisher = ?2 AND sequence = ?3",
                )?
                .execute(params![inbox, publisher, sequence])?;

            retention.map_or(Ok(()), |retention| forget(connection, &inbox, now, retention))
        });

        write.await
    }

    /// The values that identify the row of a message.
    fn key(&self, id: Id) -> (String, i64, i64) {
        (
            self.inbox.to_string(),
            id.publisher.cast_signed(),
            id.sequence.cast_signed(),
        )
    }
}

impl InboxStore for DiskLedger {
    async fn contains(&self, id: Id) -> Result<bool> {
        let key = self.key(id);
        let read = self.disk.read("contains", move |connection| {
            connection.prepare_cached(SELECT_HANDLED)?.exists(key)
        });
        read.await
    }

    async fn insert(&self, id: Id) -> Result<()> {
        let insert =
            "INSERT INTO streams_handled (inbox, publisher, sequence, handled_at) VALUES (?1, ?2, ?3, ?4)";
        self.store(insert, id).await
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        // The `place` of the last row that was visited. Row ids start at 1.
        let mut last_row_id = 0_i64;
        loop {
            let inbox = self.inbox.to_string();
            let page = self.disk.read("each", move |connection| {
                let mut select = connection.prepare_cached(
                    "SELECT place, publisher, sequence FROM streams_handled
                     WHERE inbox = ?1 AND place > ?2 ORDER BY place LIMIT ?3",
                )?;

                let rows = select.query_map(params![inbox, last_row_id, PAGE_ROWS], |row| {
                    let publisher: i64 = row.get(1)?;
                    let sequence: i64 = row.get(2)?;
                    let id = Id {
                        publisher: publisher.cast_unsigned(),
                        sequence: sequence.cast_unsigned(),
                    };

                    Ok((row.get(0)?, id))
                })?;

                rows.collect::<Result<Vec<(i64, Id)>, _>>()
            });

            let page = page.await?;
            let Some((row_id, _)) = page.last() else {
                return Ok(());
            };

            last_row_id = *row_id;
            for (_, id) in page {
                visit(id);
            }
        }
    }

    async fn claim(&self, id: Id, owner: u64, lease: Duration) -> Result<Claim> {
        let (inbox, publisher, sequence) = self.key(id);
        let write = self.disk.write("claim", move |connection| {
            if connection
                .prepare_cached(SELECT_HANDLED)?
                .exists(params![inbox, publisher, sequence])?
            {
                return Ok(Claim::Handled);
            }

            // The table has only the messages in progress, so a search of it is short.
            let now = now();
            connection
                .prepare_cached("DELETE FROM streams_claim WHERE expires_at < ?1")?
                .execute([now])?;

            let mut upsert = connection.prepare_cached(
                "INSERT INTO streams_claim (inbox, publisher, sequence, owner, expires_at, lease)
                 VALUES (?1, ?2, ?3, ?4, ?5 + ?6, ?6)
                 ON CONFLICT DO UPDATE SET expires_at = ?5 + ?6, lease = ?6 WHERE owner = ?4",
            )?;
            if upsert.execute(params![
                inbox,
                publisher,
                sequence,
                owner.cast_signed(),
                now,
                millis(lease)
            ])? > 0
            {
                return Ok(Claim::Acquired);
            }

            // If the clock was set back, the leases restart.
            let restart = "UPDATE streams_claim SET expires_at = ?1 + lease WHERE expires_at > ?1 + lease";
            connection.prepare_cached(restart)?.execute([now])?;
            Ok(Claim::Busy)
        });

        write.await
    }

    async fn complete(&self, id: Id) -> Result<()> {
        let insert = "INSERT OR IGNORE INTO streams_handled (inbox, publisher, sequence, handled_at) VALUES (?1, ?2, ?3, ?4)";
        self.store(insert, id).await
    }

    async fn release(&self, id: Id, owner: u64) -> Result<()> {
        let (inbox, publisher, sequence) = self.key(id);
        let write = self.disk.write("release", move |connection| {
            let delete = "DELETE FROM streams_claim WHERE inbox = ?1 AND publisher = ?2 AND sequence = ?3 AND owner = ?4";
            connection.execute(delete, params![inbox, publisher, sequence, owner.cast_signed()])
        });

        write.await.map(drop)
    }

    async fn pause(&self, duration: Duration) {
        timer::sleep(duration).await;
    }
}

/// Deletes some messages that are older than `retention`. For those without a time, it begins now.
fn forget(connection: &Connection, inbox: &str, now: i64, retention: Duration) -> rusqlite::Result<()> {
    let mut set_time = connection.prepare_cached(
        "UPDATE streams_handled SET handled_at = ?2
         WHERE place IN (SELECT place FROM streams_handled WHERE inbox = ?1 AND handled_at IS NULL LIMIT ?3)",
    )?;
    set_time.execute(params![inbox, now, FORGET_ROWS])?;

    let mut delete = connection.prepare_cached(
        "DELETE FROM streams_handled
         WHERE place IN (SELECT place FROM streams_handled WHERE inbox = ?1 AND handled_at < ?2 LIMIT ?3)",
    )?;
    delete
        .execute(params![inbox, now - millis(retention), FORGET_ROWS])
        .map(drop)
}

fn now() -> i64 {
    (WallClock.now().as_micros() / 1_000).cast_signed()
}
