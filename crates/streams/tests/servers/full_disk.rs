//! A stream on a disk that is really full. A child process has a small file system in a mount namespace of its
//! own, which needs no privileges and ends with the process.

use std::{
    env,
    fs::File,
    io,
    path::Path,
    process::{Command, ExitCode},
    time::Duration,
};

use backends::Backend;
use streams::{Consumer, Error, Options, Record, Retry, Stream};
use testkit::{Failed, Setup, Suite, Trials};
use tokio::{runtime::Builder, task::yield_now, time::timeout};

/// Tells the child process its directory.
const DIRECTORY: &str = "STREAMS_SMALL_DISK";
const RECORD_BYTES: usize = 16 << 10;
/// Tells the child process the name of its case.
const CASE: &str = "STREAMS_SMALL_DISK_CASE";

/// The name of a case, the size of its file system in bytes, and what the child process does.
type Case = (&'static str, usize, Scenario);

const CASES: [Case; 3] = [
    (
        "a_stream_on_a_full_disk_drains_by_itself",
        16 << 20,
        Scenario::Rounds,
    ),
    (
        "a_stream_works_on_a_disk_no_larger_than_the_usual_reserve",
        4 << 20,
        Scenario::Rounds,
    ),
    (
        "a_stream_without_its_reserve_drains_once_space_is_freed",
        16 << 20,
        Scenario::EndOfFile,
    ),
];

#[derive(Clone, Copy)]
enum Scenario {
    Rounds,
    EndOfFile,
}

pub(crate) fn trials() -> Trials {
    let directory = env!("CARGO_TARGET_TMPDIR");
    let found = match on_small_disk(directory, 1 << 20, Path::new("true")).output() {
        Ok(output) if output.status.success() => Ok(directory.to_owned()),
        _ => Err("`unshare` and the right to create user namespaces".to_owned()),
    };

    let setup = Setup::compiled(|&(name, size, _): &Case, directory| {
        let output = on_small_disk(directory, size, &env::current_exe()?)
            .env(CASE, name)
            .output()?;
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into())
        }
    });

    Suite::new(CASES.to_vec(), |case| case.0)
        .on(testkit::Backend::Disk, setup.at(found))
        .into()
}

/// Does the work of the child process, if this is one.
pub(crate) fn child() -> Option<ExitCode> {
    let directory = env::var(DIRECTORY).ok()?;
    let run = || -> Result<(), Failed> {
        let name = env::var(CASE)?;
        let (_, size, scenario) = CASES
            .into_iter()
            .find(|case| case.0 == name)
            .ok_or("no such case")?;
        let work = async {
            match scenario {
                Scenario::Rounds => fill_and_drain(&directory, size).await,
                Scenario::EndOfFile => fill_file_and_disk(&directory).await,
            }
        };

        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(work)
    };

    run().expect("the stream drains");
    Some(ExitCode::SUCCESS)
}

/// A command that runs `program` with a small file system at `directory`.
fn on_small_disk(directory: &str, size: usize, program: &Path) -> Command {
    let script = format!(r#"mount -t tmpfs -o size={size} small "${DIRECTORY}" && exec "$0""#);
    let mut command = Command::new("unshare");
    command
        .args(["--user", "--map-root-user", "--mount", "sh", "-c", &script])
        .arg(program)
        .env(DIRECTORY, directory);
    command
}

async fn fill_and_drain(directory: &str, size: usize) -> Result<(), Failed> {
    let backend = Backend::open(&format!("{directory}/data")).await?;
    let stream = streams::open(&backend, "uploads").await?;

    // The later rounds reuse a file that has filled the disk.
    for _ in 0..3 {
        let (accepted, refusal) = fill(&stream, 0).await;
        assert!(refusal.to_string().contains("the disk is full"), "{refusal}");
        assert_eq!(refusal.retry(), Retry::Safe);
        assert!(accepted * RECORD_BYTES > size / 4, "only {accepted} records fit");

        let health = stream.health().await.expect_err("the disk is full");
        assert!(health.to_string().contains("lack of space"), "{health}");

        drain(&stream, accepted).await?;
    }

    stream.append_one(record(0)).await?;
    Ok(stream.health().await?)
}

/// The free pages of the database file run out just as its journal fills the disk. The file then has to grow
/// before the journal can be freed, so the stream needs more space. It has to keep its records, and need no restart.
async fn fill_file_and_disk(directory: &str) -> Result<(), Failed> {
    const CAPACITY: usize = 200;
    const STORED: usize = CAPACITY - 5;
    /// A little more than appends need if they reuse pages: a quarter of the reserve, and twice their size.
    const FREE_BYTES: u64 = 1_100 << 10;

    let path = format!("{directory}/data");
    let backend = Backend::open(&path).await?;
    let stream = streams::open(&backend, "uploads").await?;
    append(&stream, CAPACITY).await?;
    drain(&stream, CAPACITY).await?;
    append(&stream, STORED).await?;

    // After a restart the journal is empty, and the next append measures the free space.
    drop(stream);
    backend.close().await?;
    let backend = Backend::open(&path).await?;
    let stream = streams::open(&backend, "uploads").await?;

    let mut ballast = File::create(format!("{directory}/ballast"))?;
    io::copy(&mut io::repeat(0), &mut ballast).expect_err("the disk is full");
    ballast.set_len(ballast.metadata()?.len() - FREE_BYTES)?;

    let (accepted, refusal) = fill(&stream, STORED).await;
    assert!(accepted > STORED, "the free pages are not reused: {refusal}");
    let health = stream.health().await.expect_err("the disk is full");
    assert!(health.to_string().contains("lack of space"), "{health}");

    ballast.set_len(0)?;
    drain(&stream, accepted).await?;

    stream.append_one(record(0)).await?;
    Ok(stream.health().await?)
}

async fn append(stream: &impl Stream, count: usize) -> Result<(), Failed> {
    for number in 0..count {
        stream.append_one(record(number)).await?;
    }
    Ok(())
}

/// Only this has a deadline, because filling never waits for anything, and merely takes longer on a busy machine.
async fn drain(stream: &impl Stream, count: usize) -> Result<(), Failed> {
    timeout(Duration::from_secs(60), handle_and_delete(stream, count)).await?
}

/// Handles `count` records, and waits until they are deleted.
async fn handle_and_delete(stream: &impl Stream, count: usize) -> Result<(), Failed> {
    let consumer = Consumer::join(stream, "workers", Options::new()).await?;
    let mut handled = 0;
    while handled < count {
        for delivery in consumer.take(64).await? {
            assert_eq!(delivery.record(), &record(handled));
            consumer.try_ack(&delivery)?;
            handled += 1;
        }
    }

    // No record is handled for a group that does not exist, so this counts the stored ones.
    while stream.waiting("nobody").await? > 0 {
        yield_now().await;
    }
    Ok(consumer.close().await?)
}

/// Appends records to the `accepted` ones until one is refused. Returns the number of all, and the refusal.
async fn fill(stream: &impl Stream, mut accepted: usize) -> (usize, Error) {
    loop {
        match stream.append_one(record(accepted)).await {
            Ok(_) => accepted += 1,
            Err(error) => return (accepted, error),
        }
    }
}

fn record(number: usize) -> Record {
    Record::new(number.to_le_bytes().repeat(RECORD_BYTES / size_of::<usize>()))
}
