//! The write-ahead log stays bounded beside readers.

use std::{fs, sync::mpsc, thread, time::Duration};

use backends::{Disk, rusqlite_0_39::rusqlite::Connection};
use testkit::Scratch;

/// Writes about 2 MB, and returns the size of the log in MB.
async fn write(disk: &Disk) -> u64 {
    let sql = "INSERT INTO blobs VALUES (zeroblob(2000000))";
    let written = disk.write("write", |connection| connection.execute(sql, []));
    written.await.expect("readers fail no write");

    let log = fs::metadata(disk.directory().join("patterns.db-wal"));
    log.expect("there is a log").len() / 1_000_000
}

/// Begins a read, which lasts until the connection is dropped.
fn begin_read(disk: &Disk) -> Connection {
    let reader = Connection::open(disk.directory().join("patterns.db")).expect("the file opens");
    reader.execute_batch("BEGIN").expect("a transaction begins");
    count(&reader);
    reader
}

fn count(reader: &Connection) -> i64 {
    let count = reader.query_row("SELECT count(*) FROM blobs", [], |row| row.get(0));
    count.expect("the table can be read")
}

#[tokio::test]
async fn the_log_grows_for_a_long_read_but_not_for_overlapping_short_ones() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    disk.migrate("test", &["CREATE TABLE blobs (bytes BLOB)"])
        .await
        .unwrap();

    let mut reader = begin_read(&disk);
    let mut size = 0;
    while size < 60 {
        size = write(&disk).await;
    }
    assert_eq!(count(&reader), 0);

    // Each read begins before the last one ends.
    let (stop, stopped) = mpsc::sync_channel::<()>(0);
    let shared = disk.clone();
    let reading = thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(10)) == Err(mpsc::RecvTimeoutError::Timeout) {
            drop(std::mem::replace(&mut reader, begin_read(&shared)));
        }
    });

    while size >= 60 {
        size = write(&disk).await;
        assert!(size < 200, "the log keeps growing");
    }
    drop(stop);
    reading.join().unwrap();

    let busy_timeout = disk.write("read", |connection| {
        connection.pragma_query_value(None, "busy_timeout", |row| row.get::<_, i64>(0))
    });
    assert_eq!(busy_timeout.await.unwrap(), 5_000);
}
