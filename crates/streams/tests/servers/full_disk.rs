//! A stream on a disk that is really full. A child process has a small file system in a mount namespace of its
//! own, which needs no privileges and ends with the process.

use std::{
    env,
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
/// Tells the child process the size of its file system.
const SIZE: &str = "STREAMS_SMALL_DISK_BYTES";
/// Each case, with the size of its file system in bytes.
const CASES: [(&str, usize); 2] = [
    ("a_stream_on_a_full_disk_drains_by_itself", 16 << 20),
    (
        "a_stream_works_on_a_disk_no_larger_than_the_usual_reserve",
        4 << 20,
    ),
];

pub(crate) fn trials() -> Trials {
    let directory = env!("CARGO_TARGET_TMPDIR");
    let found = match on_small_disk(directory, 1 << 20, Path::new("true")).output() {
        Ok(output) if output.status.success() => Ok(directory.to_owned()),
        _ => Err("`unshare` and the right to create user namespaces".to_owned()),
    };

    let setup = Setup::compiled(|&(_, size): &(&str, usize), directory| {
        let output = on_small_disk(directory, size, &env::current_exe()?).output()?;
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
        let size = env::var(SIZE)?.parse()?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { timeout(Duration::from_secs(60), fill_and_drain(&directory, size)).await? })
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
        .env(DIRECTORY, directory)
        .env(SIZE, size.to_string());
    command
}

async fn fill_and_drain(directory: &str, size: usize) -> Result<(), Failed> {
    let backend = Backend::open(&format!("{directory}/data")).await?;
    let stream = streams::open(&backend, "uploads").await?;

    // The later rounds reuse a file that has filled the disk.
    for _ in 0..3 {
        let (accepted, refusal) = fill(&stream).await;
        assert!(refusal.to_string().contains("the disk is full"), "{refusal}");
        assert_eq!(refusal.retry(), Retry::Safe);
        assert!(accepted * RECORD_BYTES > size / 4, "only {accepted} records fit");

        let health = stream.health().await.expect_err("the disk is full");
        assert!(health.to_string().contains("lack of space"), "{health}");

        let consumer = Consumer::join(&stream, "workers", Options::new()).await?;
        let mut handled = 0;
        while handled < accepted {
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
        consumer.close().await?;
    }

    stream.append_one(record(0)).await?;
    Ok(stream.health().await?)
}

/// Appends records until one is refused. Returns their number, and the refusal.
async fn fill(stream: &impl Stream) -> (usize, Error) {
    let mut accepted = 0;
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
