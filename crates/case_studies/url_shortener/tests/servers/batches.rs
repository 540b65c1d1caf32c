//! On PostgreSQL, concurrent calls create their links in one statement, and no call reads more rows than it needs.

use std::time::Duration;

use backends::{Config, ErrorKind, Postgres};
use testkit::{Backend, Failed, Test, Trials, block_on, tests, unique};
use tokio::{task::JoinSet, time::Instant};
use url_shortener::{Code, CreateError, CreateRequest, DynStore, PostgresStore, Shortener, backend::Change};

use crate::bulk::link;

pub(crate) fn trials() -> Trials {
    tests![|test, url| block_on(test(url))?;
        links_share_a_commit_but_not_a_failure,
        a_batch_keeps_the_order_of_its_calls,
        a_store_without_statistics_reads_only_the_rows_that_it_needs,
    ]
    .on(Backend::Postgres, Test::setup())
    .into()
}

async fn links_share_a_commit_but_not_a_failure(url: &str) -> Result<(), Failed> {
    let schema = unique("links").replace('-', "_");
    let postgres = Postgres::connect(&Config::parse(&format!("{url}?schema={schema}&timeout=60s"))?).await?;
    let store = PostgresStore::open(postgres.clone(), "links").await?;
    let links = Shortener::builder(store.clone()).build();

    // Closing a clone leaves the queue to the others.
    let closed = Shortener::builder(store).build();
    assert!(create_all(&closed, "ann", 1).await.is_empty());
    closed.close().await?;
    assert_eq!(create_all(&closed, "ann", 1).await, [ErrorKind::Closed]);

    assert!(create_all(&links, "bob", 40).await.is_empty());
    let count = "SELECT count(DISTINCT xmin::text) FROM patterns.short_links1 WHERE owner = 'bob'";
    let commits: i64 = postgres.query("count", count, &[]).await?[0].get(0);
    assert!(commits <= 8, "{commits}");

    // This constraint stands for a lock that one owner's links have to wait for, and only a batch gives up on.
    let lock =
        "ALTER TABLE patterns.short_links1 ADD CHECK (CASE owner WHEN 'joe' THEN patterns.locked() END)";
    let locked = "CREATE FUNCTION patterns.locked() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
        IF current_setting('lock_timeout') = '200ms' THEN RAISE lock_not_available; END IF; RETURN true; END $$";
    postgres.query("lock", locked, &[]).await?;
    postgres.query("lock", lock, &[]).await?;
    assert!(create_all(&links, "joe", 20).await.is_empty());
    let commits: i64 = postgres.query("count", &count.replace("bob", "joe"), &[]).await?[0].get(0);
    assert_eq!(commits, 20);

    let refuse = "ALTER TABLE patterns.short_links1 ADD CHECK (url NOT LIKE '%/2') NOT VALID";
    postgres.query("refuse", refuse, &[]).await?;
    assert_eq!(create_all(&links, "eve", 4).await, [ErrorKind::Invalid]);

    postgres
        .query("drop", &format!("DROP SCHEMA {schema} CASCADE"), &[])
        .await?;
    Ok(())
}

async fn a_batch_keeps_the_order_of_its_calls(url: &str) -> Result<(), Failed> {
    let postgres = Postgres::connect(&Config::parse(&format!("{url}?max_connections=1"))?).await?;
    let links = Shortener::builder(PostgresStore::open(postgres, &unique("links")).await?).build();
    // The first link fetches a block of codes, so that the others do not race for it.
    assert!(create_all(&links, "ann", 1).await.is_empty());
    assert!(create_all(&links, "bob", 12).await.is_empty());

    let listed = links.list("bob", None, 20).await?;
    let urls: Vec<_> = listed.iter().map(|link| link.url.to_string()).collect();
    let newest_first = (0..12)
        .rev()
        .map(|number| format!("https://example.com/{number}"));
    assert_eq!(urls, newest_first.collect::<Vec<_>>());
    Ok(())
}

async fn a_store_without_statistics_reads_only_the_rows_that_it_needs(url: &str) -> Result<(), Failed> {
    const LINKS: usize = 3_000;
    const CHANGED: usize = 20;

    let schema = unique("links").replace('-', "_");
    let config = Config::parse(&format!("{url}?schema={schema}&max_connections=1&timeout=60s"))?;
    let store = PostgresStore::open(Postgres::connect(&config).await?, "links").await?;
    let observer = Postgres::connect(&config).await?;
    let no_statistics = "ALTER TABLE patterns.short_links1 SET (autovacuum_enabled = false)";
    observer.query("alter", no_statistics, &[]).await?;

    let links: Vec<_> = (0..LINKS)
        .map(|number| link("ann", &format!("n{number}"), "https://example.com/"))
        .collect();
    for links in links.chunks(100) {
        let names: Vec<Code> = links.iter().filter_map(|link| link.alias).collect();
        store.find_many(&names).await?;
        store.import(links).await?;
        store.owners().await?;
        store.search("ann", "", None, 10).await?;
    }

    let title = Change {
        title: Some("Title"),
        ..Change::default()
    };
    for name in links[..CHANGED].iter().filter_map(|link| link.alias) {
        assert!(store.change(&name, "ann", &title).await?);
        assert!(store.remove(&name, "ann").await?);
    }

    // A connection reports its statistics when it ends, at the latest.
    store.close().await?;
    let sql = "SELECT n_tup_upd, seq_tup_read + (SELECT sum(idx_tup_read)::bigint FROM pg_stat_user_indexes i WHERE i.relid = t.relid)
        FROM pg_stat_user_tables t WHERE relid = 'patterns.short_links1'::regclass";
    let deadline = Instant::now() + Duration::from_secs(60);
    let rows_read: i64 = loop {
        let rows = observer.query("statistics", sql, &[]).await?;
        if rows[0].get::<_, i64>(0) == 2 * CHANGED as i64 {
            break rows[0].get(1);
        }
        assert!(Instant::now() < deadline, "the server reports no statistics");
    };

    observer
        .query("drop", &format!("DROP SCHEMA {schema} CASCADE"), &[])
        .await?;
    assert!(rows_read < LINKS as i64, "{rows_read} rows were read");
    Ok(())
}

/// Creates links concurrently, checks that each caller gets its own, and returns the errors.
async fn create_all(links: &Shortener, owner: &'static str, count: u32) -> Vec<ErrorKind> {
    let mut calls = JoinSet::new();
    for number in 0..count {
        let links = links.clone();
        calls.spawn(async move {
            let url = format!("https://example.com/{number}");
            let request = CreateRequest {
                owner,
                url: &url,
                ..CreateRequest::default()
            };
            (links.create(request).await, url)
        });
    }

    let mut errors = Vec::new();
    for (created, url) in calls.join_all().await {
        if let Err(CreateError::Store(error)) = created {
            errors.push(error.kind());
        } else {
            let code = created.unwrap().code().unwrap();
            assert_eq!(*links.find(&code).await.unwrap().unwrap().url, url);
        }
    }
    errors
}
