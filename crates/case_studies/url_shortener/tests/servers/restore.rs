//! A restore by the manual's steps reuses no code. On a server, a copy of the store under another name stands for the backup.

use std::{fs, path::Path, time::Duration};

use backends::{Config, Disk, Postgres, Redis};
use clock::{Clock, WallClock};
use testkit::{Backend, Log, Scratch, Test, Trials, block_on, eventually, manual, tests, unique};
use url_shortener::{Code, CreateRequest, DiskStore, DynStore, PostgresStore, RedisStore, Shortener};

use crate::cql;

const PAGE: &str = "services.md";

/// How far a clock that was wrong by a day leaves the counter ahead.
const DAY_OF_NUMBERS: u64 = 86_400_000;
const WARNING: &str = "ahead of the clock";

pub(crate) fn trials() -> Trials {
    let disk = tests![|test, _program| block_on(test());
        a_directory_is_restored_after_a_crash,
        the_last_successful_backup_is_restored_into_an_empty_directory,
        a_restore_from_a_missing_or_damaged_copy_destroys_nothing,
        a_directory_reports_a_counter_that_is_ahead,
    ]
    .on(Backend::Disk, Test::setup().at(manual::find("sqlite3")));
    let redis =
        tests![|test, url| block_on(test(url)); redis_reuses_no_code, redis_reuses_no_code_after_a_failover, redis_with_a_counter_that_is_ahead]
            .on(Backend::Redis, Test::setup());
    let postgres =
        tests![|test, url| block_on(test(url)); postgres_reuses_no_code, postgres_with_a_counter_that_is_ahead].on(Backend::Postgres, Test::setup());
    let cql = tests![|test, url| block_on(test(url)); cql_reuses_no_code].on(Backend::Scylla, Test::setup());

    disk.and(redis).and(postgres).and(cql).into()
}

async fn a_directory_is_restored_after_a_crash() {
    let scratch = Scratch::new().unwrap();
    let root = scratch.path();
    let run = |text, directory| manual::run(root, &step(text, directory));
    let open = async |directory| open_directory(&root.join(directory)).await;

    let live = open("live").await;
    let kept = shorten(live.clone(), "kept").await;
    run("VACUUM INTO", "live");
    let lost = shorten(live.clone(), "lost").await;

    // The files of an open database are what a crash leaves.
    manual::run(root, "cp -R live crashed");
    assert!(fs::metadata(root.join("crashed/patterns.db-wal")).unwrap().len() > 0);
    run("cp copy.db", "crashed");
    let_the_restore_take_time();

    let restored = open("crashed").await;
    assert_ne!(shorten(restored.clone(), "new").await, lost);
    let restored = Shortener::builder(restored).build();
    assert!(restored.find(&kept).await.unwrap().is_some());
    assert!(restored.find(&lost).await.unwrap().is_none());
}

async fn the_last_successful_backup_is_restored_into_an_empty_directory() {
    let scratch = Scratch::new().unwrap();
    let root = scratch.path();
    let live = open_directory(&root.join("live")).await;
    manual::run(root, "mkdir empty && echo 'an interrupted backup' > new.db");

    let mut codes = Vec::new();
    for day in ["monday", "tuesday"] {
        codes.push(shorten(live.clone(), day).await);
        manual::run(root, &step("VACUUM INTO", "live"));
    }
    assert_fails(root, &step("VACUUM INTO", "empty"));

    manual::run(root, &step("integrity_check", "empty"));
    manual::run(root, &step("cp copy.db", "empty"));
    for code in &codes {
        assert!(has_link(&root.join("empty"), code).await);
    }
}

async fn a_restore_from_a_missing_or_damaged_copy_destroys_nothing() {
    let scratch = Scratch::new().unwrap();
    let root = scratch.path();
    let live = open_directory(&root.join("live")).await;
    let code = shorten(live.clone(), "only-in-the-log").await;
    manual::run(root, "cp -R live missing && cp -R live damaged");

    assert_fails(root, &step("cp copy.db", "missing"));
    assert!(has_link(&root.join("missing"), &code).await);

    // The operator ignores the check, and restores twice.
    for content in ["", "not a database"] {
        fs::write(root.join("copy.db"), content).unwrap();
        assert_fails(root, &step("integrity_check", "damaged"));
        manual::run(root, &step("cp copy.db", "damaged"));
    }
    manual::run(root, r#"mv "$(dirname damaged/old.*/patterns.db-wal)" original"#);
    assert!(has_link(&root.join("original"), &code).await);
}

async fn a_directory_reports_a_counter_that_is_ahead() {
    let log = Log::start();
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let open = async || DiskStore::open(disk.clone()).await.unwrap();

    shorten(open().await, "first").await;
    open().await;
    assert!(log.levels(WARNING).is_empty());

    let advance = format!("UPDATE short_links SET number = number + {DAY_OF_NUMBERS}");
    let advanced = disk.write("advance", move |connection| connection.execute(&advance, []));
    advanced.await.unwrap();
    open().await;
    assert_eq!(log.levels(WARNING), ["WARN"]);
}

async fn redis_reuses_no_code(url: &str) {
    let redis = Redis::connect(&Config::parse(url).unwrap()).await.unwrap();
    let (name, copy) = (unique("live"), unique("copy"));
    let live = RedisStore::open(redis.clone(), &name).await.unwrap();

    let kept = shorten(live.clone(), "kept").await;
    let mut backup = redis::cmd("COPY");
    backup
        .arg(format!("{{{name}}}:links1"))
        .arg(format!("{{{copy}}}:links1"));
    backup.exec_async(&mut redis.connection().unwrap()).await.unwrap();
    let lost = shorten(live, "lost").await;

    let_the_restore_take_time();
    let restored = RedisStore::open(redis, &copy).await.unwrap();
    assert!(![kept, lost].contains(&shorten(restored, "new").await));
}

/// The process outlives a failover to a replica that lacks the last writes.
async fn redis_reuses_no_code_after_a_failover(url: &str) {
    let redis = Redis::connect(&Config::parse(url).unwrap()).await.unwrap();
    let name = unique("live");
    let store = RedisStore::open(redis.clone(), &name).await.unwrap();
    let lost = shorten(store.clone(), "lost").await;

    let mut rewind = redis::pipe();
    rewind.hdel(format!("{{{name}}}:links1"), "next");
    rewind.del(format!("{name}:links1:l:{lost}"));
    rewind.exec_async(&mut redis.connection().unwrap()).await.unwrap();

    let_the_restore_take_time();
    assert_ne!(shorten(store, "new").await, lost);
}

/// The clock is no help then, so the process has to remember its own numbers.
async fn redis_with_a_counter_that_is_ahead(url: &str) {
    let log = Log::start();
    let redis = Redis::connect(&Config::parse(url).unwrap()).await.unwrap();
    let mut connection = redis.connection().unwrap();
    let name = unique("live");
    let settings = format!("{{{name}}}:links1");
    let open = async || RedisStore::open(redis.clone(), &name).await.unwrap();

    shorten(open().await, "first").await;
    let store = open().await;
    assert!(log.levels(WARNING).is_empty());

    let mut advance = redis::cmd("HINCRBY");
    advance.arg(&settings).arg("next").arg(DAY_OF_NUMBERS);
    let replicated: u64 = advance.query_async(&mut connection).await.unwrap();
    open().await;
    assert_eq!(log.levels(WARNING), ["WARN"]);

    let mut lost = Vec::new();
    for path in ["a", "b", "c"] {
        let code = shorten(store.clone(), path).await;
        assert!(!lost.contains(&code), "{path}");
        lost.push(code);

        let mut rewind = redis::pipe();
        rewind.hset(&settings, "next", replicated);
        rewind.del(format!("{name}:links1:l:{code}"));
        rewind.exec_async(&mut connection).await.unwrap();
    }
}

async fn postgres_reuses_no_code(url: &str) {
    let postgres = Postgres::connect(&Config::parse(url).unwrap()).await.unwrap();
    let (name, copy) = (unique("live"), unique("copy"));
    let live = PostgresStore::open(postgres.clone(), &name).await.unwrap();

    let table = "patterns.short_stores1";
    let backup = format!(
        "INSERT INTO {table} (name, key, next) SELECT '{copy}', key, next FROM {table} WHERE name = '{name}'"
    );
    postgres.query("backup", &backup, &[]).await.unwrap();
    let lost = shorten(live, "lost").await;

    let_the_restore_take_time();
    let restored = PostgresStore::open(postgres, &copy).await.unwrap();
    assert_ne!(shorten(restored, "new").await, lost);
}

async fn postgres_with_a_counter_that_is_ahead(url: &str) {
    /// A process reserves 256 numbers at a time.
    const MORE_THAN_A_RANGE: usize = 300;

    let log = Log::start();
    let postgres = Postgres::connect(&Config::parse(url).unwrap()).await.unwrap();
    let name = unique("live");
    let open = async || PostgresStore::open(postgres.clone(), &name).await.unwrap();
    let run = async |sql: String| postgres.query("test", &sql, &[]).await.unwrap();
    let row = format!("patterns.short_stores1 WHERE name = '{name}'");
    let set_counter =
        |value: String| format!("UPDATE patterns.short_stores1 SET next = {value} WHERE name = '{name}'");

    shorten(open().await, "first").await;
    open().await;
    assert!(log.levels(WARNING).is_empty());

    let advanced = run(set_counter(format!("next + {DAY_OF_NUMBERS}")) + " RETURNING next").await;
    let replicated: i64 = advanced[0].get(0);
    let store = open().await;
    assert_eq!(log.levels(WARNING), ["WARN"]);

    let lost = shorten(store.clone(), "lost").await;
    run(set_counter(replicated.to_string())).await;
    run(format!(
        "DELETE FROM patterns.short_links1 WHERE store = (SELECT store FROM {row})"
    ))
    .await;

    for number in 0..MORE_THAN_A_RANGE {
        assert_ne!(shorten(store.clone(), &number.to_string()).await, lost);
    }
}

async fn cql_reuses_no_code(url: &str) {
    let keyspace = cql::Keyspace::enter(url).await;
    let session = cql::connect(&keyspace.url).await.session().unwrap();
    let (name, copy) = (unique("live"), unique("copy"));
    let live = cql::open(&keyspace.url, &name).await;

    let select = "SELECT key, next FROM short1_stores WHERE name = ?";
    let rows = session.query_unpaged(select, (&name,)).await.unwrap();
    let (key, next): (Vec<u8>, i64) = rows.into_rows_result().unwrap().single_row().unwrap();
    let insert = "INSERT INTO short1_stores (name, key, next) VALUES (?, ?, ?) IF NOT EXISTS";
    session.query_unpaged(insert, (&copy, key, next)).await.unwrap();

    let advance = manual::command(PAGE, "short1_stores")
        .replace("links", &copy)
        .replace("= N", "= ?");
    session.query_unpaged(advance, (next + 1_000_000,)).await.unwrap();

    let restored = cql::open(&keyspace.url, &copy).await;
    assert_ne!(shorten(live, "lost").await, shorten(restored, "new").await);
    keyspace.leave().await;
}

/// A real restore takes seconds, during which the clock passes the numbers of the lost links.
fn let_the_restore_take_time() {
    let end = WallClock.now() + Duration::from_millis(50);
    eventually(Duration::from_secs(60), "the clock advances", || {
        WallClock.now() > end
    });
}

async fn shorten(store: impl DynStore, path: &str) -> Code {
    let request = CreateRequest {
        url: &format!("https://example.com/{path}"),
        ..CreateRequest::default()
    };
    let shortener = Shortener::builder(store).build();
    shortener.create(request).await.unwrap().code().unwrap()
}

/// The manual's command that contains `text`, for the data in `directory`.
fn step(text: &str, directory: &str) -> String {
    manual::command(PAGE, text).replace("DIRECTORY", directory)
}

fn assert_fails(root: &Path, command: &str) {
    manual::run(root, &format!("! ({command})"));
}

async fn open_directory(directory: &Path) -> DiskStore {
    DiskStore::open(Disk::open(directory).await.unwrap())
        .await
        .unwrap()
}

async fn has_link(directory: &Path, code: &Code) -> bool {
    let shortener = Shortener::builder(open_directory(directory).await).build();
    shortener.find(code).await.unwrap().is_some()
}
