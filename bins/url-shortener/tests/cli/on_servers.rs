//! The load test on servers: what it checks there, and what it leaves.

use std::time::Duration;

use testkit::{Backend, RedisServer, Test, Trials, eventually, tests};

use crate::BINARY;

pub(crate) fn trials() -> Trials {
    let on_own_redis = tests![|test, program| test(&RedisServer::builder(program).start()?);
        links_that_the_server_loses_break_an_invariant,
        without_the_cache_each_redirect_reaches_the_server,
        a_run_that_cleans_up_leaves_only_the_keys_of_others,
    ]
    .on_own_redis(Test::setup);

    let on_postgres = tests![#[cfg(feature = "postgres")] |test, url| testkit::block_on(test(url));
        a_run_that_cleans_up_leaves_no_rows,
    ]
    .on(
        Backend::Postgres,
        Test::setup_if(cfg!(feature = "postgres"), "postgres"),
    );

    let on_cql = tests![#[cfg(feature = "scylla")] |test, url| testkit::block_on(Box::pin(test(url)));
        a_run_that_cleans_up_leaves_only_the_partitions_of_others,
    ]
    .on(
        Backend::Scylla,
        Test::setup_if(cfg!(feature = "scylla"), "scylla"),
    );

    on_own_redis.and(on_postgres).and(on_cql).into()
}

fn keys(server: &RedisServer, pattern: &str) -> Vec<String> {
    let keys = server.command(&["KEYS", pattern]).unwrap();
    keys.items().iter().map(testkit::Reply::text).collect()
}

fn links_that_the_server_loses_break_an_invariant(server: &RedisServer) {
    let flags = "--work create --duration 1h --rate 200 --concurrency 1";
    let running = BINARY.start(&format!("bench --url {} {flags}", server.url()));

    let links = || keys(server, "*:links1:l:*");
    eventually(Duration::from_secs(60), "links are created", || {
        links().len() >= 10
    });
    for link in links() {
        server.command(&["DEL", &link]).unwrap();
    }

    let ended = running.interrupt();
    assert_eq!(ended.code, Some(6), "{ended:?}");
    assert!(
        ended.stdout.contains("BROKEN  every code leads to its URL"),
        "{ended:?}"
    );
}

fn without_the_cache_each_redirect_reaches_the_server(server: &RedisServer) {
    let flags = "--work resolve --links 10 --duration 100ms --rate 2k --no-cache";
    let (code, report, said) = BINARY.report(&format!("bench --url {} {flags}", server.url()));
    assert_eq!(code, 0, "{said}{report:#}");

    let commands = server.command(&["INFO", "commandstats"]).unwrap().text();
    let reads = commands
        .split_once("cmdstat_hgetall:calls=")
        .and_then(|(_, rest)| rest.split(',').next());
    assert!(
        reads.unwrap().parse::<u64>().unwrap() >= report.count("found"),
        "{commands}"
    );
}

fn a_run_that_cleans_up_leaves_only_the_keys_of_others(server: &RedisServer) {
    let run = |flags: &str| {
        let ended = BINARY.run(&format!("bench --url {} --quiet {flags}", server.url()));
        assert_eq!(ended.code, Some(0), "{ended:?}");

        let mut left = keys(server, "*url-shortener*");
        left.sort();
        (left, ended.stdout)
    };

    let (of_others, text) = run("--requests 10");
    assert!(of_others.len() > 10, "{of_others:?}");
    let (prefix, _) = of_others[0].split_once(":links1").unwrap();
    assert!(
        text.contains(prefix) && text.matches("--clean-up").count() == 1,
        "{text}"
    );

    let (left, text) = run("--work create --requests 1k --warmup 20ms --clean-up");
    assert_eq!(left, of_others);
    assert!(!text.contains("--clean-up"), "{text}");
}

#[cfg(feature = "postgres")]
async fn a_run_that_cleans_up_leaves_no_rows(url: &str) {
    // Other tests use the tables of the default schema.
    let schema = testkit::unique("links").replace(['-', ':', '.'], "_");
    let url = format!(
        "{url}{}schema={schema}",
        if url.contains('?') { '&' } else { '?' }
    );
    let flags = "--work create --requests 100 --concurrency 8 --clean-up";
    let (code, report, said) = BINARY.report(&format!("bench --url {url} {flags}"));

    let config = backends::Config::parse(&url).unwrap();
    let postgres = backends::Postgres::connect(&config).await.unwrap();
    let select = "SELECT store FROM patterns.short_links1 UNION SELECT store FROM patterns.short_stores1";
    let rows = postgres.query("test", select, &[]).await;
    postgres
        .query("test", &format!("DROP SCHEMA {schema} CASCADE"), &[])
        .await
        .unwrap();

    assert_eq!(code, 0, "{said}{report:#}");
    assert_eq!(report.held("every code leads to its URL"), Some(true));
    assert_eq!(rows.unwrap().len(), 0);
}

#[cfg(feature = "scylla")]
async fn a_run_that_cleans_up_leaves_only_the_partitions_of_others(url: &str) {
    // The first run creates the keyspace.
    let keyspace = binkit::servers::run_name("links").replace([':', '-'], "_");
    let (address, options) = url.split_at(url.find('?').unwrap_or(url.len()));
    let url = format!("{}/{keyspace}{options}", address.trim_end_matches('/'));
    let run = |flags: &str| BINARY.run(&format!("bench --url {url} --concurrency 8 --quiet {flags}"));
    let kept = run("--work create --requests 1");
    let removed = run("--work create --requests 20 --clean-up");

    let config = backends::Config::parse(&url).unwrap();
    let config = config.request_timeout(Duration::from_secs(30));
    let cql = backends::Cql::connect(&config).await.unwrap();
    let mut rows = Vec::new();
    for table in ["stores", "links", "urls", "owners", "parts"] {
        let select = format!("SELECT name FROM short1_{table}");
        let names = cql.session().unwrap().query_unpaged(select, ()).await;
        rows.push(names.unwrap().into_rows_result().unwrap().rows_num());
    }
    let statement = format!("DROP KEYSPACE {keyspace}");
    cql.session().unwrap().query_unpaged(statement, ()).await.unwrap();

    assert_eq!(
        (kept.code, removed.code),
        (Some(0), Some(0)),
        "{kept:?} {removed:?}"
    );
    assert_eq!(rows, [1; 5]);
}
