//! The manual's steps for a restore. On a server, a copy of the store under another name stands for the backup.

use std::fs;

use backends::{Config, Disk, Postgres, Redis};
use testkit::{Backend, Scratch, Test, Trials, block_on, manual, tests, unique};
use url_shortener::{Code, CreateRequest, DiskStore, DynStore, PostgresStore, RedisStore, Shortener};

use crate::cql;

const PAGE: &str = "services.md";

pub(crate) fn trials() -> Trials {
    let disk = tests![|test, _program| block_on(test()); a_directory_is_restored_after_a_crash]
        .on(Backend::Disk, Test::setup().at(manual::find("sqlite3")));
    let redis =
        tests![|test, url| block_on(test(url)); redis_reuses_no_code].on(Backend::Redis, Test::setup());
    let postgres =
        tests![|test, url| block_on(test(url)); postgres_reuses_no_code].on(Backend::Postgres, Test::setup());
    let cql = tests![|test, url| block_on(test(url)); cql_reuses_no_code].on(Backend::Scylla, Test::setup());

    disk.and(redis).and(postgres).and(cql).into()
}

async fn a_directory_is_restored_after_a_crash() {
    let scratch = Scratch::new().unwrap();
    let root = scratch.path();
    let run =
        |text, directory| manual::run(root, &manual::command(PAGE, text).replace("DIRECTORY", directory));
    let open = async |directory| {
        DiskStore::open(Disk::open(root.join(directory)).await.unwrap())
            .await
            .unwrap()
    };

    let live = open("live").await;
    let kept = shorten(live.clone(), "kept").await;
    run("VACUUM INTO", "live");
    let lost = shorten(live.clone(), "lost").await;

    // The files of an open database are what a crash leaves.
    manual::run(root, "cp -R live crashed");
    assert!(fs::metadata(root.join("crashed/patterns.db-wal")).unwrap().len() > 0);
    run("cp copy.db", "crashed");
    run("INSERT INTO short_links", "crashed");

    let restored = open("crashed").await;
    assert_ne!(shorten(restored.clone(), "new").await, lost);
    let restored = Shortener::builder(restored).build();
    assert!(restored.find(&kept).await.unwrap().is_some());
    assert!(restored.find(&lost).await.unwrap().is_none());
}

async fn redis_reuses_no_code(url: &str) {
    let redis = Redis::connect(&Config::parse(url).unwrap()).await.unwrap();
    let (name, copy) = (unique("live"), unique("copy"));
    let live = RedisStore::open(redis.clone(), &name).await.unwrap();

    for line in [
        format!("COPY {{{name}}}:links1 {{{copy}}}:links1"),
        manual::command(PAGE, "HINCRBY").replacen("links", &copy, 1),
    ] {
        let mut command = redis::Cmd::new();
        command.arg(line.split(' ').collect::<Vec<_>>());
        command
            .exec_async(&mut redis.connection().unwrap())
            .await
            .unwrap();
    }

    let restored = RedisStore::open(redis, &copy).await.unwrap();
    assert_ne!(shorten(live, "lost").await, shorten(restored, "new").await);
}

async fn postgres_reuses_no_code(url: &str) {
    let postgres = Postgres::connect(&Config::parse(url).unwrap()).await.unwrap();
    let (name, copy) = (unique("live"), unique("copy"));
    let live = PostgresStore::open(postgres.clone(), &name).await.unwrap();

    let table = "patterns.short_stores1";
    for sql in [
        format!(
            "INSERT INTO {table} (name, key, next) SELECT '{copy}', key, next FROM {table} WHERE name = '{name}'"
        ),
        manual::command(PAGE, table).replace("links", &copy),
    ] {
        postgres.query("restore", &sql, &[]).await.unwrap();
    }

    let restored = PostgresStore::open(postgres, &copy).await.unwrap();
    assert_ne!(shorten(live, "lost").await, shorten(restored, "new").await);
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

async fn shorten(store: impl DynStore, path: &str) -> Code {
    let request = CreateRequest {
        url: &format!("https://example.com/{path}"),
        ..CreateRequest::default()
    };
    let shortener = Shortener::builder(store).build();
    shortener.create(request).await.unwrap().code().unwrap()
}
