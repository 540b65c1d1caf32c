//! Tests the binary on the available servers.

use std::{process::ExitCode, time::Duration};

use testkit::{Backend, Binary, Failed, RedisServer, Setup, Suite};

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

    let early = ("a_run_that_fails_early_leaves_nothing_on_the_server", EARLY);
    let own = Suite::new(vec![early], |case| case.0).on_own_redis(|| Setup::compiled(failed_early));
    entries.and(rows).and(own).main()
}

fn failed_early((_, flags): &(&str, &str), program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    BINARY.refuses(&format!("{flags} --url {}", server.url()), 1, "capacity is");
    assert_eq!(server.command(&["DBSIZE"])?.integer(), Some(0), "keys are left");
    Ok(())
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
