//! Tests the binary as a user sees it: exit codes, messages and reports.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::fs;

use testkit::{Binary, Scratch};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_cache"));

/// The number at the beginning of a figure.
fn first_number(text: &str) -> u64 {
    text.split(' ').next().unwrap().replace(',', "").parse().unwrap()
}

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--rows 0", "use 1 to"),
        ("--rows 999999999999", "use 1 to 200000000"),
        ("--capacity 0", "at least one entry"),
        ("--capacity 200%", "not a share"),
        ("--policy arc", "lru or s3-fifo"),
        ("--protocol hope", "lease, delete-after or delete-first"),
        ("--ack all", "use none, replicas:N"),
        ("--ack replicas:0", "use none, replicas:N"),
        ("--ack replicas:1", "use --backend redis"),
        (
            "--backend redis --protocol delete-after --ack replicas:1",
            "use --protocol lease",
        ),
        (
            "--backend redis --ack replicas:1 --trust-fsync",
            "needs --ack fsync:local",
        ),
        ("--writes 101%", "not a share"),
        ("--distribution zipf:-1", "use uniform, zipf"),
        ("--batch 0", "use 1 to 10000"),
        ("--payload 8", "from 16 bytes"),
        ("--ttl 0s", "at least a millisecond"),
        ("--ttl 5", "with a unit"),
        ("--replica-lag 50%", "50%:20ms"),
        ("--evict 100", "100/s"),
        ("--virtual-time", "leave it out"),
        (
            "--backend memory --url redis://127.0.0.1",
            "--url does not go with --backend memory",
        ),
        ("--kill-store 1s", "use --backend redis or tiered"),
        ("--backend redis --fail-over 1s", "use --backend redis-cluster"),
        ("--backend redis-cluster --fail-over-lag 1s", "--fail-over <TIME>"),
        (
            "--backend redis-cluster --cut-off 1s --url redis-cluster://127.0.0.1",
            "starts itself",
        ),
        (
            "--backend redis-cluster --freeze-store 1s",
            "use --backend redis or tiered",
        ),
        (
            "--backend redis --kill-store 1s --url redis://127.0.0.1",
            "starts itself",
        ),
        (
            "--backend redis --redis-server /bin/true",
            "is not a redis-server",
        ),
        ("--backend redis --capacity 10%", "the server decides"),
        ("--backend tiered --policy lru", "use --backend memory"),
        ("--backend redis --url mysql://127.0.0.1", "--url"),
        (
            "--db-url scylla://127.0.0.1/k",
            "--db-url does not go with --db memory",
        ),
        ("--consistency one", "use --db scylla"),
        ("--backend mysql", "one of memory"),
        ("--backend kafka", "no look-up by key; use --backend redis"),
        ("--backend scylla", "--db scylla"),
        ("--db redis", "cannot be the database; use --backend redis"),
    ] {
        BINARY.refuses(args, 2, why);
    }
}

#[cfg(not(feature = "scylla"))]
#[test]
fn a_database_that_is_not_built_in_is_named_with_the_command() {
    for db in ["scylla", "scylla-cluster"] {
        let command = format!("cargo run --release -p cache-bin --features scylla -- --db {db}");
        BINARY.refuses(&format!("--db {db}"), 2, &command);
    }
}

#[test]
fn a_server_that_is_not_there_is_said_in_a_line() {
    for backend in ["redis", "redis-cluster"] {
        // No server listens on port 1.
        BINARY.refuses(
            &format!("--backend {backend} --url {backend}://127.0.0.1:1 --requests 10"),
            1,
            "unavailable",
        );
    }
}

#[test]
fn a_run_reports_and_finds_nothing_stale() {
    for more in [
        "",
        "--batch 16",
        "--absent 20%",
        "--stale-for 1s --ttl 1ms",
        "--policy lru --capacity 1%",
    ] {
        let (code, report, said) = BINARY.report(&format!("--requests 100k --rows 10k {more}"));
        assert_eq!(code, 0, "{more}: {report:#}");
        assert_eq!(said, "", "{more}");

        let held = |name| report.held(name) == Some(true);
        assert!(held("no stale key is left") && held("no read returned a row older than a completed write"));

        let classes: u64 = report["classes"]
            .as_array()
            .unwrap()
            .iter()
            .map(|class| class["count"].as_u64().unwrap())
            .sum();

        assert_eq!(report["summary"]["operations"], classes);

        assert!(
            report
                .fact("hit rate")
                .unwrap()
                .contains("if it held the hottest keys"),
            "{more}"
        );
    }
}

#[test]
fn rows_that_are_not_there_are_remembered() {
    let (_, report, _) = BINARY.report("--requests 100k --rows 10k --absent 20%");
    let negative = first_number(report.fact("negative hits").unwrap());
    // A fifth of the reads request absent rows, and most of these were requested before.
    assert!((5_000..20_000).contains(&negative), "{negative}");
}

/// Many concurrent loads and writes of each key, and no evictions. Without protection, about a hundred keys
/// are stale at the end.
const RACE: &str = "--db-latency 8ms --concurrency 2000 --requests 80k --rows 4k --distribution uniform \
                    --capacity 40k --writes 30%";

#[test]
fn deleting_after_the_write_leaves_stale_keys_and_says_so() {
    let (code, report, said) = BINARY.report(&format!("{RACE} --protocol delete-after"));
    assert_eq!(code, 0, "{report:#}");

    let stale = first_number(report.fact("stale keys left").unwrap());
    assert!(stale > 0, "{report:#}");
    assert!(
        said.contains("stale keys are left") && said.contains("delete-after"),
        "{said}"
    );

    assert!(
        report
            .fact("no guarantee, since")
            .unwrap()
            .contains("delete-after")
    );

    assert_eq!(
        report.held("no stale key is left"),
        None,
        "what does not hold is not claimed"
    );
}

#[test]
fn the_lease_leaves_none_under_the_same_flags() {
    let (code, report, said) = BINARY.report(&format!("{RACE} --protocol lease"));
    assert_eq!((code, said.as_str()), (0, ""), "{report:#}");
    assert_eq!(report.held("no stale key is left"), Some(true));
    let refused = report.fact("fills refused").unwrap();
    assert!(first_number(refused) > 0, "the race did not happen: {refused}");
}

#[test]
fn invalidations_that_are_lost_are_found() {
    let (code, report, said) =
        BINARY.report("--requests 50k --rows 1k --capacity 100% --lose-invalidations 10% --evict 1000/s");
    assert_eq!(code, 0, "{report:#}");
    assert!(
        first_number(report.fact("stale keys left").unwrap()) > 0,
        "{report:#}"
    );
    assert!(said.contains("lost on purpose"), "{said}");
}

#[test]
fn a_replica_that_lags_is_named_as_the_gap() {
    let lag = "--replica-lag 50%:20ms --db-latency 2ms --evict 10k/s";
    let (code, report, _) = BINARY.report(&format!(
        "{lag} --requests 20k --rows 1k --capacity 100% --concurrency 64 --writes 20%"
    ));
    assert_eq!(code, 0, "{report:#}");
    assert!(
        report.fact("no guarantee, since").unwrap().contains("replica"),
        "{report:#}"
    );
    assert!(first_number(report.fact("fault: loads from a replica").unwrap()) > 0);
    assert!(first_number(report.fact("fault: keys evicted").unwrap()) > 0);
}

#[test]
fn an_interrupted_run_gives_the_partial_report() {
    let ended = BINARY
        .start("--duration 1h --rows 10k --details")
        .under_way()
        .interrupt();
    let text = &ended.stdout;
    assert_eq!(ended.code, Some(130), "{ended:?}");
    assert!(
        text.contains("verdict: interrupted") && text.contains("no stale key is left"),
        "{text}"
    );
}

#[test]
fn the_report_has_ids_and_the_numbers_of_the_pattern() {
    let (code, report, stderr) = BINARY.report("--requests 8k --rows 100 --capacity 100% --batch 8");
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");
    assert_eq!(report["work"]["unit"], "requests");
    assert_eq!(report["work"]["count"], 8_000);

    assert!(
        (0.5..1.0).contains(&report.measure("hit_rate").unwrap()),
        "{:#}",
        report["measures"]
    );
    assert_eq!(report.measure("stale_entries"), Some(0.0));
}

#[test]
fn a_trace_gives_the_hit_rate_by_size_and_policy() {
    let scratch = Scratch::new().unwrap();
    let file = scratch.path().join("trace.csv");
    let page = scratch.path().join("page.html");
    // Each minute has three requests for each of 10 keys, and then a scan of 40 that never come again.
    let mut trace = "time,key\n".to_owned();
    for minute in 0..10 {
        let keys = (0..30)
            .map(|index| index % 10)
            .chain((1..=40).map(|index| 100 * minute + 10 + index));
        trace.extend(keys.map(|key| format!("{},{key}\n", 60 * minute)));
    }
    fs::write(&file, trace).unwrap();

    let hits = |flags: &str, policy: &str, entries: u64| {
        let (code, report, said) = BINARY.report(&format!("--trace '{}' {flags}", file.display()));
        assert_eq!(code, 0, "{said}");
        let mut results = report["results"].as_array().unwrap().iter();
        let point = results.find(|point| point["policy"] == policy && point["entries"] == entries);
        point.unwrap()["hits"].as_u64().unwrap()
    };

    assert_eq!(hits("", "lru", 5), 0);
    assert_eq!(
        hits("--capacity 30", "lru", 30),
        200,
        "each scan displaces the keys"
    );
    assert_eq!(hits("--capacity 30", "s3-fifo", 30), 290);
    assert_eq!(
        hits("--ttl 90s", "lru", 410),
        250,
        "they are loaded every second minute"
    );
    assert_eq!(hits(&format!("--report '{}'", page.display()), "lru", 410), 290);
    assert!(
        fs::read_to_string(page)
            .unwrap()
            .contains("<figure class=\"line-plot")
    );
}

#[test]
fn joined_logs_have_the_hit_rate_of_their_requests_in_order() {
    let scratch = Scratch::new().unwrap();
    let file = scratch.path().join("trace.csv");

    // Four servers take turns, and each page gets eight requests in a row.
    let hits = |time: fn(u64) -> String| {
        let requests = (0..4).flat_map(|server| (server..400).step_by(4));
        let lines = requests.map(|request| format!("{},/news/{}\n", time(request), request / 8));
        fs::write(&file, format!("time,path\n{}", lines.collect::<String>())).unwrap();

        let (code, report, said) = BINARY.report(&format!("--trace '{}' --policy lru", file.display()));
        assert_eq!(code, 0, "{said}");
        let mut results = report["results"].as_array().unwrap().iter();
        results.find(|point| point["entries"] == 10).unwrap()["hits"].as_u64()
    };

    assert_eq!(hits(|request| (1_773_482_400 + request).to_string()), Some(350));
    assert_eq!(
        hits(|_| "morning".to_owned()),
        Some(200),
        "in the order of the file"
    );
}

#[test]
fn the_warm_up_counts_for_no_figure() {
    let (code, report, said) = BINARY.report("--rows 1k --writes 0% --warmup 100ms --requests 500");
    assert_eq!(code, 0, "{said}");

    assert!(
        report.fact("hit rate").unwrap().contains(" of 500 reads"),
        "{report:#}"
    );
    let hits = report.measure("hit_rate").unwrap() * 500.0;
    assert_eq!(hits.round() as u64, report.count("hit"));
}

#[test]
fn a_run_is_shown_with_and_without_the_cache() {
    let flags = "--rows 10 --capacity 100 --db-latency 2ms --concurrency 4 --requests 200";
    let (_, cached, _) = BINARY.report(flags);
    // A call takes at least half of the mean latency.
    assert!(
        (1.0..=4_000.0).contains(&cached.measure("baseline_per_s").unwrap()),
        "{cached:#}"
    );
    assert!(cached.measure("database_calls") < Some(0.5), "{cached:#}");

    let (code, uncached, said) = BINARY.report(&format!("{flags} --no-cache"));
    assert_eq!((code, uncached.count("hit")), (0, 0), "{said}");
    assert_eq!(uncached.count("miss") + uncached.count("write"), 200);
}
