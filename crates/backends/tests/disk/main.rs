//! Durable state in a directory: acknowledged writes are kept, refused ones leave nothing.

use std::{
    env,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    sync::{Mutex, mpsc},
};

use backends::{Backend, Disk, ErrorKind, Retry, Storage, rusqlite_0_39::rusqlite::Connection};
use testkit::Scratch;
use tokio::{runtime::Runtime, sync::oneshot};

mod modes;
mod wal;

const STEPS: &[&str] = &["CREATE TABLE numbers (n INTEGER PRIMARY KEY) STRICT"];
/// Passes to a child process the directory in which it writes until it is killed.
const FOLDER: &str = "PATTERNS_DISK_TEST_FOLDER";

async fn insert(disk: &Disk, n: i64) -> backends::Result<()> {
    disk.write("insert", move |connection| {
        connection
            .prepare_cached("INSERT INTO numbers VALUES (?1)")?
            .execute([n])
            .map(|_| ())
    })
    .await
}

async fn numbers(disk: &Disk) -> Vec<i64> {
    let numbers = disk.read("numbers", |connection| {
        connection
            .prepare("SELECT n FROM numbers ORDER BY n")?
            .query_map([], |row| row.get(0))?
            .collect()
    });
    numbers.await.expect("numbers can be read")
}

#[tokio::test]
async fn a_refused_write_leaves_nothing_and_takes_no_other_with_it() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path().join("a").join("b")).await.unwrap();
    disk.migrate("test", STEPS).await.unwrap();

    let (one, half, two) = tokio::join!(
        insert(&disk, 1),
        disk.write("half", |connection| {
            connection.execute("INSERT INTO numbers VALUES (7)", [])?;
            connection.execute("INSERT INTO numbers VALUES (7)", [])
        }),
        insert(&disk, 2),
    );

    one.unwrap();
    two.unwrap();
    let error = half.unwrap_err();

    assert_eq!(
        (error.kind(), error.retry()),
        (ErrorKind::Conflict, Retry::Never),
        "{error}"
    );

    assert_eq!(numbers(&disk).await, [1, 2]);

    let panicked = tokio::spawn({
        let disk = disk.clone();
        async move { disk.write::<()>("panic", |_| panic!("a job's own")).await }
    });
    assert!(panicked.await.unwrap_err().is_panic());
    insert(&disk, 3).await.unwrap();

    let clone = disk.clone();
    disk.close().await;
    assert_eq!(insert(&clone, 4).await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(clone.health().await.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test]
async fn a_folder_of_an_earlier_release_is_brought_up_to_date_and_one_of_a_later_release_refused() {
    const LATER: &[&str] = &[
        STEPS[0],
        "ALTER TABLE numbers ADD COLUMN name TEXT NOT NULL DEFAULT 'none'",
    ];

    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    disk.migrate("test", STEPS).await.unwrap();
    insert(&disk, 1).await.unwrap();
    disk.migrate("test", LATER).await.unwrap();
    disk.migrate("test", LATER).await.unwrap();

    let name: String = disk
        .read("name", |connection| {
            connection.query_row("SELECT name FROM numbers", [], |row| row.get(0))
        })
        .await
        .unwrap();

    assert_eq!(name, "none");
    assert_eq!(
        disk.migrate("test", STEPS).await.unwrap_err().kind(),
        ErrorKind::Unsupported
    );
}

#[tokio::test]
async fn what_is_no_database_is_refused() {
    let scratch = Scratch::new().unwrap();
    std::fs::write(
        scratch.path().join("patterns.db"),
        "a letter, and not a short one: ".repeat(40),
    )
    .unwrap();

    let error = Disk::open(scratch.path()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error}");

    let error = Disk::open(scratch.path().join("patterns.db")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error}");
}

/// The child process of the test below, which starts itself again.
#[expect(clippy::print_stdout, clippy::unwrap_used, reason = "a part of that test")]
async fn writes_until_it_is_killed(folder: &str) {
    let disk = Disk::open(folder).await.unwrap();
    disk.migrate("test", STEPS).await.unwrap();
    for n in 0..i64::MAX {
        insert(&disk, n).await.unwrap();
        println!("\nwritten {n}");
    }
}

#[tokio::test]
async fn an_acknowledged_write_survives_kill_9() {
    if let Ok(folder) = env::var(FOLDER) {
        return writes_until_it_is_killed(&folder).await;
    }

    let scratch = Scratch::new().unwrap();
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["--exact", "an_acknowledged_write_survives_kill_9", "--nocapture"])
        .env(FOLDER, scratch.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    let mut last = 0;
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        if let Some(n) = line.unwrap().strip_prefix("written ") {
            last = n.parse().unwrap();
            if last == 50 {
                child.kill().unwrap();
            }
        }
    }

    child.wait().unwrap();
    assert!(last >= 50);

    let disk = Disk::open(scratch.path()).await.unwrap();
    let kept = numbers(&disk).await;

    assert!(
        kept.len() as i64 > last,
        "{} kept, {last} acknowledged",
        kept.len()
    );

    assert!(kept.iter().zip(0..).all(|(&kept, n)| kept == n));
}

#[tokio::test]
async fn a_new_folder_is_waited_for_while_another_process_sets_it_up() {
    let scratch = Scratch::new().unwrap();
    let connect = || Connection::open(scratch.path().join("patterns.db")).unwrap();
    let other = connect();

    // Simulates a change of the journal mode by SQLite, during which others that are about to do the same get
    // an error instead of waiting.
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let opened: Vec<_> = (0..4)
        .map(|_| tokio::spawn(Disk::open(scratch.path().to_owned())))
        .collect();
    tokio::task::yield_now().await;

    // This takes longer than their first attempts.
    for _ in 0..100 {
        connect()
            .query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))
            .unwrap();
    }

    other.execute_batch("COMMIT").unwrap();
    for disk in opened {
        disk.await.unwrap().unwrap().health().await.unwrap();
    }
}

#[tokio::test]
async fn every_write_of_a_batch_hears_that_the_disk_is_full() {
    const LARGE: &[&str] = &[STEPS[0], "CREATE TABLE large (value BLOB NOT NULL) STRICT"];

    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    disk.migrate("test", LARGE).await.unwrap();

    // Simulates a small disk.
    let pages = |most: u32| {
        disk.write("pages", move |connection| {
            connection.pragma_update(None, "max_page_count", most)
        })
    };

    pages(300).await.unwrap();

    let (begun, begins) = oneshot::channel();
    let (queued, all_are_queued) = mpsc::sync_channel(1);

    // Blocks the other writes, so that they share a transaction.
    let first = disk.write("wait", move |_| {
        let _ = begun.send(());
        Ok(all_are_queued.recv().is_ok())
    });

    let large = |n: i64| {
        disk.write("large", move |connection| {
            connection.execute("INSERT INTO numbers VALUES (?1)", [n])?;
            connection.execute("INSERT INTO large VALUES (zeroblob(1000000))", [])
        })
    };

    let (first, (fits, full, same, later, ())) = tokio::join!(first, async {
        begins.await.unwrap();
        let all_queued = async { queued.send(()).unwrap() };
        tokio::join!(large(1), large(2), insert(&disk, 1), insert(&disk, 3), all_queued)
    });

    assert!(first.unwrap());

    for error in [
        fits.unwrap_err(),
        full.unwrap_err(),
        same.unwrap_err(),
        later.unwrap_err(),
    ] {
        assert_eq!(
            (error.kind(), error.retry()),
            (ErrorKind::Unavailable, Retry::Safe),
            "{error}"
        );
        assert!(error.to_string().contains("the disk is full"), "{error}");
    }

    assert!(numbers(&disk).await.is_empty());
    pages(10_000).await.unwrap();
    large(2).await.unwrap();
    assert_eq!(numbers(&disk).await, [2]);
}

#[tokio::test]
async fn a_commit_reaches_the_drive_itself() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let set = disk.write("pragmas", |connection| {
        let value = |name| connection.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
        Ok([
            value("synchronous")?,
            value("fullfsync")?,
            value("checkpoint_fullfsync")?,
        ])
    });

    assert_eq!(set.await.unwrap(), [2, 1, 1]);
}

#[tokio::test]
async fn two_handles_on_one_folder_see_each_others_writes() {
    let scratch = Scratch::new().unwrap();
    let one = Disk::open(scratch.path()).await.unwrap();
    let two = Disk::open(scratch.path()).await.unwrap();
    let (first, second) = tokio::join!(one.migrate("test", STEPS), two.migrate("test", STEPS));
    first.unwrap();
    second.unwrap();

    for n in 0..20 {
        insert(if n % 2 == 0 { &one } else { &two }, n).await.unwrap();
    }
    assert_eq!(numbers(&one).await, numbers(&two).await);
}

#[tokio::test]
async fn a_directory_warns_once_about_each_pattern_that_it_keeps_in_memory() {
    static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    backends::__private::warning::set_fallback(|warning| WARNINGS.lock().unwrap().push(warning.to_owned()));

    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let confirmed = Backend::from_iter([Storage::Disk(disk.clone()), Storage::Memory]);
    confirmed.choose_volatile("circuits", &["memory"]).unwrap();

    let backend = Backend::from(disk);
    for what in ["limits", "messages", "limits"] {
        let storage = backend.choose_volatile(what, &["memory", "redis"]).unwrap();
        assert_eq!(storage.name(), "memory");
    }

    let warnings = WARNINGS.lock().unwrap();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("limits") && warnings[0].contains("not shared between processes"));
    assert!(warnings[1].contains("messages"));
}

#[tokio::test]
async fn durable_data_goes_to_memory_only_if_that_is_the_only_storage() {
    let scratch = Scratch::new().unwrap();
    let disk = Storage::Disk(Disk::open(scratch.path()).await.unwrap());
    let kinds = ["memory", "disk"];

    let alone = Backend::from(Storage::Memory);
    assert_eq!(alone.choose("events", &kinds).await.unwrap().name(), "memory");

    let listed = Backend::from_iter([Storage::Memory, disk.clone()]);
    assert_eq!(listed.choose("events", &kinds).await.unwrap().name(), "disk");
    assert_eq!(listed.choose_volatile("limits", &kinds).unwrap().name(), "memory");

    for backend in [listed, Backend::from(disk)] {
        let error = backend.choose("boards", &["memory", "redis"]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(
            error.to_string().contains("add redis://.. to the list"),
            "{error}"
        );
    }
}

#[test]
fn a_call_during_the_shutdown_of_its_runtime_is_closed() {
    let scratch = Scratch::new().unwrap();
    let stopped = Runtime::new().unwrap().handle().clone();

    let error = stopped.block_on(Disk::open(scratch.path())).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
}
