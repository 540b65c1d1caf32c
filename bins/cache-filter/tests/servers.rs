//! Tests the binary on the available servers.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{process::ExitCode, time::Duration};

use testkit::{Backend, Binary, RedisServer, Suite, Test, Trials, tests};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_cache-filter"));

/// Entries on a server, and rows in memory.
const ENTRIES: [(&str, &str); 7] = [
    ("a_filter_before_entries_on_a_server", "--requests 5k"),
    ("in_batches", "--requests 20k --batch 32"),
    ("without_a_filter", "--requests 3k --filter none"),
    (
        "rebuilt_while_rows_come",
        "--requests 5k --writes 20% --rebuild-every 50ms",
    ),
    ("a_filter_on_the_server", "--requests 3k --filter hosted"),
    (
        "a_filter_on_the_server_in_batches",
        "--requests 20k --filter hosted --batch 32",
    ),
    (
        "a_filter_on_the_server_rebuilt",
        "--requests 3k --filter hosted --writes 20% --rebuild-every 50ms",
    ),
];

/// Rows on a server, and entries in memory.
const ROWS: [(&str, &str); 2] = [
    ("rows_on_a_server", "--requests 3k"),
    (
        "rebuilt_from_a_server_while_rows_come",
        "--requests 3k --writes 10% --rebuild-every 100ms",
    ),
];

/// The filter is already built when the creation of the cache fails.
const EARLY: &str = "--filter hosted --items 1k --requests 1k --capacity 1000000M";

fn main() -> ExitCode {
    let entries = Suite::new(ENTRIES.to_vec(), |case| case.0)
        .on_servers(Backend::Redis, true, |backend, case, url| {
            held(&format!(
                "--backend {backend} --url {url} --items 1k --concurrency 16 {}",
                case.1
            ));
            Ok(())
        })
        .deadline(Duration::from_secs(120));

    let rows = Suite::new(ROWS.to_vec(), |case| case.0)
        .on_servers(Backend::Scylla, cfg!(feature = "scylla"), |db, case, url| {
            // A separate keyspace, since the filter would not include rows that another run inserts.
            let url = format!("{url}/cf_{}", case.0);
            held(&format!(
                "--db {db} --db-url {url} --items 1k --concurrency 16 {}",
                case.1
            ));
            Ok(())
        })
        .deadline(Duration::from_secs(300));

    let own = tests![|test, program| test(program);
        a_run_that_fails_early_leaves_nothing_on_the_server,
        a_full_server_fails_the_run,
        a_damaged_entry_breaks_an_invariant,
    ];

    let mut trials = Trials::default();
    trials.add("shared", entries.and(rows).into());
    trials.add("own", own.on_own_redis(Test::setup).into());
    trials.main()
}

fn a_run_that_fails_early_leaves_nothing_on_the_server(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    BINARY.refuses(&format!("{EARLY} --url {}", server.url()), 1, "capacity is");
    assert_eq!(
        server.command(&["DBSIZE"]).unwrap().integer(),
        Some(0),
        "keys are left"
    );
}

/// Runs the binary, which must deny no row and report that as an invariant.
fn held(flags: &str) {
    let (code, report, said) = BINARY.report(flags);
    assert_eq!(code, 0, "{flags}: {said}{report:#}");

    let with_filter: &[&str] = if flags.contains("--filter none") {
        &[]
    } else {
        &["the filter knows every row of the database"]
    };

    for wanted in with_filter
        .iter()
        .chain(&["no existing row was denied", "the counts add up"])
    {
        assert_eq!(report.held(wanted), Some(true), "{flags}: {wanted}: {said}");
    }
}

fn a_full_server_fails_the_run(program: &str) {
    let server = RedisServer::builder(program)
        .arg("--maxmemory")
        .arg("4mb")
        .start()
        .unwrap();
    let flags = format!(
        "--backend {} --requests 300 --items 200 --present-share 100% --distribution uniform --payload 50000 --concurrency 4",
        server.url()
    );
    let (code, report, said) = BINARY.report(&flags);

    assert_eq!(code, 1, "{said}: {report:#}");
    assert!(
        report.fact("errors").unwrap().contains("out of memory"),
        "{report:#}"
    );
}

fn a_damaged_entry_breaks_an_invariant(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    let flags = format!(
        "--backend {} --duration 1h --items 5 --concurrency 1",
        server.url()
    );
    let run = BINARY.start(&flags).under_way();

    // The check after the run reads each row again.
    let damage = "local damaged = 0 \
        for _, key in ipairs(redis.call('KEYS', 'cache-filter-bench:*')) do \
            if redis.call('STRLEN', key) > 100 then redis.call('APPEND', key, 'xy') damaged = damaged + 1 end \
        end \
        return damaged";
    testkit::eventually(Duration::from_secs(60), "several rows have an entry", || {
        server.command(&["EVAL", damage, "0"]).unwrap().integer() > Some(1)
    });

    let ended = run.interrupt();
    assert_eq!(ended.code, Some(6), "{ended:?}");
}
