//! Keeps appends from filling the disk to the last byte.
//!
//! SQLite needs free space even to delete: it writes each change to a *journal* first, and a *checkpoint* copies
//! the journal into the database file, which may have to grow for that. On a disk without any space, consumers
//! could not delete the records that fill it. So appends are refused a little earlier.

use std::{
    fs,
    sync::atomic::{AtomicU64, Ordering},
};

use backends::{
    __private::disk::rusqlite::{self, Connection, ErrorCode, ffi},
    Error, Retry,
};
use rustix::fs::statvfs;

use crate::Record;

/// The space that appends leave free, for the journal of acknowledgements and deletions. On a small file system,
/// it is a quarter of the size.
const MAX_RESERVE_BYTES: u64 = 4 << 20;
/// What a record takes beyond its size, roughly.
const ROW_BYTES: u64 = 64;

/// Decides whether the disk has space for more records. Only the thread that writes uses it.
#[derive(Default)]
pub(super) struct Space {
    /// The bytes that appends may use before the next measurement.
    unchecked_bytes: AtomicU64,
}

impl Space {
    /// Returns SQLite's error for a full disk if `records` would use up the reserve.
    pub(super) fn admit(&self, connection: &Connection, records: &[Record]) -> rusqlite::Result<()> {
        // Pages are only partly filled, so a record may take twice its size.
        let bytes: u64 = records
            .iter()
            .map(|record| 2 * record.size() as u64 + ROW_BYTES)
            .sum();

        let left = match self.unchecked_bytes.load(Ordering::Relaxed).checked_sub(bytes) {
            Some(left) => left,
            // The free space is measured again once appends may have used a quarter of the reserve.
            None => check_reserve(connection, bytes)? / 4,
        };

        self.unchecked_bytes.store(left, Ordering::Relaxed);
        Ok(())
    }
}

/// Whether a write was refused, without any effect, because the disk is full.
pub(super) fn is_full(error: &Error) -> bool {
    let cause = error
        .cause()
        .and_then(|cause| cause.downcast_ref::<rusqlite::Error>());
    error.retry() == Retry::Safe
        && cause.and_then(rusqlite::Error::sqlite_error_code) == Some(ErrorCode::DiskFull)
}

/// Makes a checkpoint, and returns the space of the journal to the file system.
pub(super) fn truncate_journal(connection: &Connection) -> rusqlite::Result<()> {
    connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(()))
}

/// Checks that the reserve is left after `bytes` were written to the journal, and the next checkpoint was made.
/// Returns the size of the reserve.
fn check_reserve(connection: &Connection, bytes: u64) -> rusqlite::Result<u64> {
    // If the file system does not tell, the write itself will.
    let Some((Ok(file), Ok(system))) = connection.path().map(|path| (fs::metadata(path), statvfs(path)))
    else {
        return Ok(MAX_RESERVE_BYTES);
    };
    if system.f_blocks == 0 {
        return Ok(MAX_RESERVE_BYTES);
    }
    let reserve = MAX_RESERVE_BYTES.min(system.f_blocks.saturating_mul(system.f_frsize) / 4);

    let page_bytes = pragma(connection, "page_size")?;
    let used_pages = pragma(connection, "page_count")?.saturating_sub(pragma(connection, "freelist_count")?);
    let growth = (used_pages * page_bytes + bytes).saturating_sub(file.len());

    // The file keeps its size when records are deleted. Appends that reuse its pages need only a part of the
    // reserve, or a disk that was full once would take no record again.
    let needed = growth + bytes + if growth > 0 { reserve } else { reserve / 4 };
    if system.f_bavail.saturating_mul(system.f_frsize) < needed {
        return Err(rusqlite::Error::SqliteFailure(
            ffi::Error::new(ffi::SQLITE_FULL),
            None,
        ));
    }
    Ok(reserve)
}

fn pragma(connection: &Connection, name: &str) -> rusqlite::Result<u64> {
    connection
        .pragma_query_value(None, name, |row| row.get(0))
        .map(super::from_sql_int)
}
