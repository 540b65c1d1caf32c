//! Measures durable appends with many concurrent writers: to SQLite with the settings of `backends::Disk`, redb, fjall, and a plain file.
//!
//! All of them use group commit, as a log does: appends that wait at the same time are written to the disk together.

use std::{fs::OpenOptions, io::Write, path::Path, process::ExitCode, thread, time::Duration};

use backends::Disk;
use bench::ExitStatus;
use clap::Parser;
use event_peers::{Error, OnDisk, Spread, rate};
use fjall::{Database, KeyspaceCreateOptions, PersistMode};
use redb::TableDefinition;
use tokio::sync::{mpsc, oneshot};

/// Measures durable appends of 100 bytes a second with many writers at once, by embedded engine
#[derive(Parser)]
#[command(
    name = "appends",
    after_help = "Exit codes: 0 SQLite does half of what a plain file does, 1 failed, 2 usage, 3 it does less"
)]
struct Args {
    /// Duration of a measurement in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 1_000)]
    slot: u64,
    #[command(flatten)]
    on_disk: OnDisk,
}

const RECORD: [u8; 100] = [7; 100];
const SUBJECTS: [&str; 4] = ["a plain file", "SQLite", "redb", "fjall"];
/// Below this ratio of SQLite to a plain file, a custom file format would be worthwhile.
const BAR: f64 = 0.5;

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(args: &Args) -> Result<ExitStatus, Error> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let slot = Duration::from_millis(args.slot);
    let mut status = ExitStatus::Ok;
    let mut text = format!("| writers | {} |\n|---|---|---|---|---|\n", SUBJECTS.join(" | "));
    for writers in [1, 16, 256, 4_096] {
        let mut rates = vec![Vec::new(); SUBJECTS.len()];
        for _ in 0..args.on_disk.rounds {
            for (subject, rates) in SUBJECTS.iter().zip(&mut rates) {
                let scratch = args.on_disk.scratch()?;
                rates.push(runtime.block_on(turn(subject, scratch.path(), writers, slot))?);
            }
        }
        text += &format!("| {writers} |");
        for (subject, of) in SUBJECTS.iter().zip(&rates) {
            let ratio = Spread::ratio(of, &rates[0]);
            if *subject == "SQLite" && ratio.median < BAR {
                status = ExitStatus::Threshold;
            }
            text += &format!(
                " {}/s; {ratio} |",
                bench::__private::format::quantity(Spread::of(of).median)
            );
        }
        text += "\n";
    }
    bench::print(&text)?;
    Ok(status)
}

async fn turn(subject: &str, folder: &Path, writers: u64, slot: Duration) -> Result<f64, Error> {
    match subject {
        "SQLite" => sqlite(folder, writers, slot).await,
        "redb" => {
            const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("appends");
            let database = redb::Database::create(folder.join("redb"))?;
            grouped(writers, slot, move |batch| {
                let transaction = database.begin_write()?;
                let mut table = transaction.open_table(TABLE)?;
                for n in batch {
                    table.insert(n, RECORD.as_slice())?;
                }
                drop(table);
                Ok(transaction.commit()?)
            })
            .await
        }
        "fjall" => {
            let database = Database::builder(folder.join("fjall")).open()?;
            let appends = database.keyspace("appends", KeyspaceCreateOptions::default)?;
            grouped(writers, slot, move |batch| {
                for n in batch {
                    appends.insert(n.to_be_bytes(), RECORD)?;
                }
                Ok(database.persist(PersistMode::SyncData)?)
            })
            .await
        }
        _ => {
            let mut file = OpenOptions::new()
                .create(true)
                .append(true)
                .open(folder.join("log"))?;
            grouped(writers, slot, move |batch| {
                let record = |n: &u64| n.to_le_bytes().into_iter().chain(RECORD);
                let bytes: Vec<u8> = batch.iter().flat_map(record).collect();
                file.write_all(&bytes)?;
                Ok(file.sync_data()?)
            })
            .await
        }
    }
}

async fn sqlite(folder: &Path, writers: u64, slot: Duration) -> Result<f64, Error> {
    let disk = Disk::open(folder).await?;
    disk.migrate(
        "appends",
        &["CREATE TABLE appends (n INTEGER PRIMARY KEY, record BLOB) STRICT"],
    )
    .await?;
    let writer = disk.clone();
    let rate = rate(writers, slot, move |n| {
        let disk = writer.clone();
        async move {
            let insert = disk.write("append", move |connection| {
                let mut insert = connection.prepare_cached("INSERT INTO appends VALUES (?1, ?2)")?;
                insert.execute((n.cast_signed(), RECORD))
            });
            insert.await?;
            Ok(())
        }
    })
    .await;
    disk.close().await;
    rate
}

/// Writes all waiting appends together on one thread, as `backends::Disk` does.
async fn grouped(
    writers: u64,
    slot: Duration,
    mut write: impl FnMut(&[u64]) -> Result<(), Error> + Send + 'static,
) -> Result<f64, Error> {
    let (jobs, mut queue) = mpsc::channel::<(u64, oneshot::Sender<()>)>(4_096);
    let thread = thread::spawn(move || {
        while let Some(first) = queue.blocking_recv() {
            let mut batch = vec![first];
            while let Ok(next) = queue.try_recv() {
                batch.push(next);
            }
            let numbers: Vec<u64> = batch.iter().map(|(n, _)| *n).collect();
            write(&numbers)?;
            for (_, done) in batch {
                // The caller waits until it gets the result.
                let _ = done.send(());
            }
        }
        Ok::<(), Error>(())
    });
    let rate = rate(writers, slot, move |n| {
        let jobs = jobs.clone();
        async move {
            let (done, is_done) = oneshot::channel();
            jobs.send((n, done)).await?;
            Ok(is_done.await?)
        }
    })
    .await;
    thread.join().map_err(|_| "the writer panicked")??;
    rate
}
