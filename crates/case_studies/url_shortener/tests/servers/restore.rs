//! A restore by the manual's steps reuses no code. On a server, a copy of the store under another name stands for the backup.

use std::{collections::HashSet, fs, path::Path, sync::Arc, time::Duration};

use backends::{Config, Disk, Postgres, Redis};
use clock::{Clock, WallClock};
use testkit::{Backend, Scratch, Test, Trials, block_on, eventually, manual, tests, unique};
use url_shortener::{
    Code, CreateRequest, DiskStore, DynStore, PostgresStore, RedisStore, Shortener, Target,
    backend::ImportedLink,
};

use crate::cql;

const PAGE: &str = "services.md";

/// How far a clock that was wrong by a day leaves the counter ahead.
const DAY_OF_NUMBERS: u64 = 86_400_000;

pub(crate) fn trials() -> Trials {
    let disk = tests![|test, _program| block_on(test());
        a_directory_is_restored_after_a_crash,
        the_last_successful_backup_is_restored_into_an_empty_directory,
        a_restore_from_a_missing_or_damaged_copy_destroys_nothing,
        a_directory_with_a_counter_that_is_ahead,
        a_restore_that_loses_an_import_reuses_no_code,
        a_list_has_the_links_that_release_0_2_creates_during_an_import,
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

async fn a_directory_with_a_counter_that_is_ahead() {
    let scratch = Scratch::new().unwrap();
    let root = scratch.path();
    let disk = Disk::open(root.join("live")).await.unwrap();
    let live = DiskStore::open(disk.clone()).await.unwrap();

    shorten(live.clone(), "first").await;
    let advance = format!("UPDATE short_links SET number = number + {DAY_OF_NUMBERS}");
    let advanced = disk.write("advance", move |connection| connection.execute(&advance, []));
    advanced.await.unwrap();

    back_up_and_restore(root);
    let restored = open_directory(&root.join("restored")).await;
    assert_no_code_is_reused(Arc::new(live), Arc::new(restored)).await;
}

async fn a_restore_that_loses_an_import_reuses_no_code() {
    let scratch = Scratch::new().unwrap();
    let root = scratch.path();
    let live = open_directory(&root.join("live")).await;
    back_up_and_restore(root);

    let lost = import(&live, "lost", 10_000).await;
    let_time_pass(Duration::from_millis(1_001));

    let restored = open_directory(&root.join("restored")).await;
    let new = import(&restored, "new", 10_000).await;
    assert_eq!(HashSet::<&Code>::from_iter(lost.iter().chain(&new)).len(), 20_000);

    // Some of these links have spare numbers, and others do not.
    assert!(listed(&restored, 700).await.iter().rev().eq(&new));
}

/// That release does not know the positions of links with spare numbers, so it can give a link the same one.
async fn a_list_has_the_links_that_release_0_2_creates_during_an_import() {
    let scratch = Scratch::new().unwrap();
    let disk = Disk::open(scratch.path()).await.unwrap();
    let store = DiskStore::open(disk.clone()).await.unwrap();
    let insert = async |number: String| {
        let sql = format!(
            "INSERT INTO short_links (number, owner, url, created, is_shared)
             SELECT {number}, '', 'https://example.com/', 0, 0 FROM (SELECT max(number) AS last FROM short_links)"
        );
        disk.write("insert", move |connection| connection.execute(&sql, []))
            .await
            .unwrap();
    };

    shorten(store.clone(), "first").await;
    insert(format!("last + {DAY_OF_NUMBERS}")).await;
    import(&store, "imported", 3).await;
    insert("last + 1".to_owned()).await;

    assert_eq!(listed(&store, 1).await.len(), 6);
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

async fn redis_with_a_counter_that_is_ahead(url: &str) {
    let redis = Redis::connect(&Config::parse(url).unwrap()).await.unwrap();
    let mut connection = redis.connection().unwrap();
    let (name, copy) = (unique("live"), unique("copy"));
    let settings = format!("{{{name}}}:links1");
    let store = RedisStore::open(redis.clone(), &name).await.unwrap();
    shorten(store.clone(), "first").await;

    let mut advance = redis::cmd("HINCRBY");
    advance.arg(&settings).arg("next").arg(DAY_OF_NUMBERS);
    let replicated: u64 = advance.query_async(&mut connection).await.unwrap();

    let mut backup = redis::cmd("COPY");
    backup.arg(&settings).arg(format!("{{{copy}}}:links1"));
    backup.exec_async(&mut connection).await.unwrap();
    let restored = RedisStore::open(redis.clone(), &copy).await.unwrap();
    assert_no_code_is_reused(Arc::new(store.clone()), Arc::new(restored)).await;

    // The process outlives failovers.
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

    copy_on_postgres(&postgres, &name, &copy).await;
    let lost = shorten(live, "lost").await;

    let_the_restore_take_time();
    let restored = PostgresStore::open(postgres, &copy).await.unwrap();
    assert_ne!(shorten(restored, "new").await, lost);
}

async fn copy_on_postgres(postgres: &Postgres, name: &str, copy: &str) {
    let table = "patterns.short_stores1";
    let backup = format!(
        "INSERT INTO {table} (name, key, next) SELECT '{copy}', key, next FROM {table} WHERE name = '{name}'"
    );
    postgres.query("backup", &backup, &[]).await.unwrap();
}

async fn postgres_with_a_counter_that_is_ahead(url: &str) {
    /// A process reserves 256 numbers at a time.
    const MORE_THAN_A_RANGE: usize = 300;

    let postgres = Postgres::connect(&Config::parse(url).unwrap()).await.unwrap();
    let name = unique("live");
    let open = async || PostgresStore::open(postgres.clone(), &name).await.unwrap();
    let run = async |sql: String| postgres.query("test", &sql, &[]).await.unwrap();
    let row = format!("patterns.short_stores1 WHERE name = '{name}'");
    let set_counter =
        |value: String| format!("UPDATE patterns.short_stores1 SET next = {value} WHERE name = '{name}'");

    shorten(open().await, "first").await;

    let advanced = run(set_counter(format!("next + {DAY_OF_NUMBERS}")) + " RETURNING next").await;
    let replicated: i64 = advanced[0].get(0);

    let copy = unique("copy");
    copy_on_postgres(&postgres, &name, &copy).await;
    let restored = PostgresStore::open(postgres.clone(), &copy).await.unwrap();
    assert_no_code_is_reused(Arc::new(open().await), Arc::new(restored)).await;

    // The process outlives a failover.
    let store = open().await;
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

/// Creates links in a store whose counter is ahead of the clock, and in its backup.
async fn assert_no_code_is_reused(live: Arc<dyn DynStore>, restored: Arc<dyn DynStore>) {
    let mut lost = import(&*live, "lost", 5).await;
    lost.push(shorten(live, "lost").await);

    let mut new = vec![shorten(restored.clone(), "before").await];
    new.extend(import(&*restored, "new", 5).await);
    new.push(shorten(restored.clone(), "after").await);
    assert!(new.iter().all(|code| !lost.contains(code)), "{lost:?} {new:?}");

    // These links are like all others: they are listed in order and shared, and their codes cannot be freed.
    assert!(listed(&*restored, 2).await[..new.len()].iter().rev().eq(&new));
    assert_eq!(shorten(restored.clone(), "before").await, new[0]);
    assert!(DynStore::remove(&*restored, &new[0], "").await.unwrap());
    assert!(!DynStore::free(&*restored, &new[0], "").await.unwrap());
}

/// A real restore takes seconds, during which the clock passes the numbers of the lost links.
fn let_the_restore_take_time() {
    let_time_pass(Duration::from_millis(50));
}

fn let_time_pass(time: Duration) {
    let end = WallClock.now() + time;
    eventually(Duration::from_secs(60), "the clock advances", || {
        WallClock.now() > end
    });
}

/// Imports `count` links without names, and returns their codes.
async fn import(store: &dyn DynStore, path: &str, count: usize) -> Vec<Code> {
    let urls: Vec<_> = (0..count)
        .map(|number| format!("https://example.com/{path}/{number}"))
        .collect();
    let links = urls.iter().map(|url| ImportedLink {
        owner: "",
        target: Target::new(url).unwrap(),
        alias: None,
        created: WallClock.now(),
        expires: None,
        title: "",
        passes_query: false,
    });

    let created = store.import(&links.collect::<Vec<_>>()).await.unwrap();
    created.iter().map(|created| created.code().unwrap()).collect()
}

/// The codes of all links, read in pages of `page_size`.
async fn listed(store: &dyn DynStore, page_size: usize) -> Vec<Code> {
    let mut codes = Vec::new();
    loop {
        let page = store.list("", codes.last(), page_size).await.unwrap();
        if page.is_empty() {
            return codes;
        }
        codes.extend(page.iter().map(|link| link.code));
    }
}

/// Restores a backup of the directory `live` into the new directory `restored`.
fn back_up_and_restore(root: &Path) {
    manual::run(root, &step("VACUUM INTO", "live"));
    manual::run(root, "mkdir restored");
    manual::run(root, &step("cp copy.db", "restored"));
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
