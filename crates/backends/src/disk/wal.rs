//! Bounds SQLite's write-ahead log.
//!
//! SQLite starts the log over only at a moment when no reader uses it. While reads overlap and writes go on,
//! that moment never comes. So if the log is too large, the writer pauses until the current reads have ended.
//! It does not pause for a long reader such as a backup, so the log grows until that one ends.

use std::{fs, path::PathBuf, thread, time::Duration};

use rusqlite::Connection;

/// The size in bytes above which the log is too large. SQLite cuts the file to this size when it starts over.
pub(super) const SIZE_LIMIT: u32 = 48 << 20;
/// The writer pauses for at most this many intervals.
const MAX_POLLS: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Wal {
    path: PathBuf,
    /// `None` while the log is within its limit.
    last_attempt: Option<Attempt>,
}

/// An attempt to start the log over.
#[derive(Clone, Copy)]
struct Attempt {
    size: u64,
    oldest_reader: Option<i64>,
}

impl Wal {
    pub(super) fn of(connection: &Connection) -> Self {
        Self {
            path: format!("{}-wal", connection.path().unwrap_or_default()).into(),
            last_attempt: None,
        }
    }

    /// Tries to start the log over if it is too large, and again each time it has grown by an eighth.
    pub(super) fn limit(&mut self, connection: &Connection) -> rusqlite::Result<()> {
        let size = fs::metadata(&self.path).map_or(0, |file| file.len());
        if size <= SIZE_LIMIT.into() {
            self.last_attempt = None;
            return Ok(());
        }
        if self
            .last_attempt
            .is_some_and(|last| size < last.size + last.size / 8)
        {
            return Ok(());
        }

        // SQLite's own wait is for one lock, which a succession of readers can hold forever.
        let busy_timeout: i64 = connection.pragma_query_value(None, "busy_timeout", |row| row.get(0))?;
        connection.busy_timeout(Duration::ZERO)?;
        let oldest_reader = self.restart(connection);

        // If the readers have outlasted a pause, they are long ones. Leave them alone until the log has doubled.
        let earlier = self.last_attempt.and_then(|last| last.oldest_reader);
        let was_in_vain = earlier
            .zip(oldest_reader)
            .is_some_and(|(earlier, now)| earlier != now);
        let size = if was_in_vain { 2 * size } else { size };
        self.last_attempt = Some(Attempt { size, oldest_reader });
        connection.pragma_update(None, "busy_timeout", busy_timeout)
    }

    /// Like [`try_restart`], but waits if the readers have moved on since the last attempt.
    fn restart(&self, connection: &Connection) -> Option<i64> {
        let mut oldest_reader = try_restart(connection)?;
        let earlier = self.last_attempt.and_then(|last| last.oldest_reader);
        if earlier.is_none_or(|earlier| earlier == oldest_reader) {
            return Some(oldest_reader);
        }

        for _ in 0..MAX_POLLS {
            thread::sleep(POLL_INTERVAL);
            oldest_reader = try_restart(connection)?;
        }
        Some(oldest_reader)
    }
}

/// Lets the next write start the log over. If readers prevent that, returns the position of the oldest one in
/// the log. Errors are ignored, as SQLite does for its automatic checkpoints.
fn try_restart(connection: &Connection) -> Option<i64> {
    let checkpoint = connection.query_row("PRAGMA wal_checkpoint(RESTART)", [], |row| {
        let is_blocked: bool = row.get(0)?;
        Ok(is_blocked.then_some(row.get(2)?))
    });
    checkpoint.ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_succession_of_long_readers_pauses_the_writer_only_when_the_log_has_doubled() {
        let scratch = testkit::Scratch::new().unwrap();
        let open = || Connection::open(scratch.path().join("test.db")).unwrap();
        let writer = open();
        let setup = "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE blobs (bytes BLOB)";
        writer.execute_batch(setup).unwrap();

        let mut wal = Wal::of(&writer);
        let mut attempts = Vec::new();
        for _ in 0..25 {
            // Each reader outlasts a pause, and the next one is further on.
            let reader = open();
            reader.execute_batch("BEGIN; SELECT count(*) FROM blobs").unwrap();
            writer
                .execute("INSERT INTO blobs VALUES (zeroblob(4000000))", [])
                .unwrap();
            wal.limit(&writer).unwrap();
            attempts.extend(wal.last_attempt.map(|attempt| attempt.size));
        }

        // The first attempt does not pause.
        attempts.dedup();
        assert_eq!(attempts.len(), 2, "{attempts:?}");
    }
}
