//! A persistent store of handled messages, for an inbox.
//!
//! Each message is a row of the SQLite table `streams_handled`. Its column `place` is the row id, which gives
//! the order of handling. SQLite has only signed integers, so the numbers of an `Id` are stored as the `i64`
//! with the same bits.

use backends::{Disk, Result, rusqlite_0_39::rusqlite::params};

use super::{BACKEND, MIGRATIONS};
use crate::{
    dead::check_name,
    inbox::{Id, InboxStore},
};

/// Stores the handled messages of an [`Inbox`](crate::Inbox) in a local directory, in the order in which they
/// were handled. It survives `kill -9` and a power cut.
#[derive(Clone, Debug)]
pub struct DiskLedger {
    disk: Disk,
    inbox: Box<str>,
}

/// Rows that are read at once.
const PAGE_ROWS: i64 = 10_000;

impl DiskLedger {
    /// Opens the ledger of the inbox with this name.
    ///
    /// # Errors
    ///
    /// The errors of [`DiskStream::open`](crate::DiskStream::open).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn open(disk: Disk, inbox: &str) -> Result<Self> {
        check_name(BACKEND, "inbox", inbox)?;
        disk.migrate("streams", MIGRATIONS).await?;
        Ok(Self {
            disk,
            inbox: inbox.into(),
        })
    }

    /// How many messages were handled. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the disk.
    pub async fn count(&self) -> Result<u64> {
        let inbox = self.inbox.to_string();
        let read = self.disk.read("count", move |connection| {
            let query = "SELECT count(*) FROM streams_handled WHERE inbox = ?1";
            connection.query_row(query, [&inbox], |row| row.get::<_, i64>(0))
        });
        Ok(u64::try_from(read.await?).unwrap_or(0))
    }
}

impl InboxStore for DiskLedger {
    async fn contains(&self, id: Id) -> Result<bool> {
        let inbox = self.inbox.to_string();
        let read = self.disk.read("contains", move |connection| {
            connection
                .prepare_cached(
                    "SELECT 1 FROM streams_handled WHERE inbox = ?1 AND publisher = ?2 AND sequence = ?3",
                )?
                .exists(params![
                    inbox,
                    id.publisher.cast_signed(),
                    id.sequence.cast_signed()
                ])
        });

        read.await
    }

    async fn insert(&self, id: Id) -> Result<()> {
        let inbox = self.inbox.to_string();
        let write = self.disk.write("insert", move |connection| {
            connection
                .prepare_cached(
                    "INSERT INTO streams_handled (inbox, publisher, sequence) VALUES (?1, ?2, ?3)",
                )?
                .execute(params![
                    inbox,
                    id.publisher.cast_signed(),
                    id.sequence.cast_signed()
                ])
                .map(drop)
        });

        write.await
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
}
