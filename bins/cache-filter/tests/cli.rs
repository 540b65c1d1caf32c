//! Tests the binary as a user sees it: exit codes, messages and reports.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use testkit::{Binary, Scratch};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_cache-filter"));

/// The number at the beginning of a figure.
fn first_number(text: &str) -> f64 {
    text.split(' ')
        .next()
        .unwrap()
        .replace([',', ';'], "")
        .parse()
        .unwrap()
}

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--items 0", "use 1 to"),
        ("--items 99999999999", "use 1 to"),
        ("--bits 0.5", "--bits"),
        ("--bits 65", "--bits"),
        ("--positions 0", "--positions"),
        ("--fpr 0.01 --bits 10", "cannot be used with"),
        ("--fpr 0.01 --positions 7", "cannot be used with"),
        ("--fpr 0.01 --memory 1MB", "cannot be used with"),
        ("--memory 1MB --bits 10", "cannot be used with"),
        ("--memory 95", "95MB or 64MiB"),
        ("--memory 95MB", "--items 11875000 or more"),
        ("--fpr 0", "--fpr"),
        ("--fpr 1e-15 --items 10M", "collide"),
        ("--filter cuckoo", "use none, bloom"),
        ("--filter none --bits 10", "there is nothing to build"),
        ("--filter none --rebuild-every 1s", "there is nothing to build"),
        ("--filter hosted --folder /tmp/nowhere", "the server keeps it"),
        ("--folder /tmp/nowhere --lose-keys 5%", "a filter that lacks rows"),
        ("--filter fuse8 --positions 7", "has a fixed value"),
        ("--filter fuse16 --bits 10", "has a fixed value"),
        ("--filter rfilter --positions 7", "has a fixed value"),
        ("--hash md5", "possible values"),
        ("--present-share 101%", "not a share"),
        ("--writes x", "not a share"),
        ("--lose-keys 2", "not a share"),
        ("--rebuild-every 0s", "at least a millisecond"),
        ("--distribution zipf:-1", "use uniform, zipf"),
        ("--batch 0", "use 1 to 10000"),
        ("--payload 4", "from 8 bytes"),
        ("--capacity 0", "at least one entry"),
        ("--policy arc", "lru or s3-fifo"),
        ("--virtual-time", "leave it out"),
        (
            "--backend memory --url redis://127.0.0.1",
            "--url does not go with --backend memory",
        ),
        ("--backend redis --capacity 10%", "the server decides"),
        ("--backend redis --policy lru", "use --backend memory"),
        ("--backend redis --url mysql://127.0.0.1", "--url"),
        (
            "--db-url scylla://127.0.0.1/k",
            "--db-url does not go with --db memory",
        ),
        ("--backend mysql", "one of memory"),
        ("--backend kafka", "no look-up by key; use --backend redis"),
        ("--backend scylla", "--db scylla"),
        ("--db redis", "cannot be the database; use --backend redis"),
        ("--compare-filters --filter none --hgrm a", "one kind"),
    ] {
        BINARY.refuses(args, 2, why);
    }
}

#[cfg(not(feature = "scylla"))]
#[test]
fn a_database_that_is_not_built_in_is_named_with_the_command() {
    for db in ["scylla", "scylla-cluster"] {
        let command = format!("cargo run --release -p cache-filter-bin --features scylla -- --db {db}");
        BINARY.refuses(&format!("--db {db}"), 2, &command);
    }
}

#[test]
fn a_server_that_is_not_there_is_said_in_a_line() {
    for backend in ["redis", "redis-cluster"] {
        // No server listens on port 1.
        BINARY.refuses(
            &format!("--backend {backend} --url {backend}://127.0.0.1:1 --requests 10 --items 10"),
            1,
            "unavailable",
        );
    }
}

#[test]
fn a_run_reports_its_rate_beside_the_theory_and_denies_no_row() {
    for more in [
        "",
        "--batch 16",
        "--hash sip --hash-seed 9",
        "--present-share 80%",
        "--memory 12500B",
    ] {
        let (code, report, said) = BINARY.report(&format!("--requests 100k --items 10k {more}"));
        assert_eq!((code, said.as_str()), (0, ""), "{more}: {report:#}");

        for invariant in [
            "no existing row was denied",
            "every value is that of its row",
            "the counts add up",
            "the filter knows every row of the database",
            "rows are found after the run",
        ] {
            assert_eq!(
                report.held(invariant),
                Some(true),
                "{more}: {invariant}: {report:#}"
            );
        }

        let rate = report.fact("false-positive rate").unwrap();
        // The theoretical rate is (1 - e^(-7/10))^7 for a table of whole words.
        let theory = first_number(rate.split_once("; theory ").unwrap().1);
        assert!(
            rate.contains("95 % interval") && (theory - 0.819).abs() < 0.003,
            "{more}: {rate}"
        );

        // With ten bits for each key, the rate is 0.82 %, measured with 90,000 or 20,000 absent keys.
        assert!((0.6..1.1).contains(&first_number(rate)), "{more}: {rate}");
        assert!(
            report.fact("false negatives").unwrap().starts_with("0 of "),
            "{more}"
        );
        assert!(
            report.fact("filter: memory").unwrap().contains("10.0"),
            "{more}: {report:#}"
        );
    }
}

#[test]
fn the_filter_spares_the_database_what_a_run_without_it_asks_in_vain() {
    let (code, with, _) = BINARY.report("--requests 50k --items 10k");
    assert_eq!(code, 0, "{with:#}");

    let (code, without, _) = BINARY.report("--requests 50k --items 10k --filter none");
    assert_eq!(code, 0, "{without:#}");

    // The same seed requests the same keys.
    let absent = with.count("denied") + with.count("in vain");
    assert_eq!(without.count("in vain"), absent);
    assert!((44_000..46_000).contains(&absent), "{absent}");

    let saved = first_number(with.fact("database calls saved").unwrap());
    assert_eq!(saved as u64, absent - with.count("in vain"));
    assert!(
        without.fact("database calls saved").unwrap().starts_with("0 of "),
        "{without:#}"
    );
    assert!(with.fact("break-even").is_some() && without.fact("break-even").is_some());
    assert_eq!(without.fact("false-positive rate"), None);
}

#[test]
fn rows_that_come_while_it_is_rebuilt_are_found() {
    let (code, report, said) = BINARY
        .report("--duration 2s --items 20k --writes 20% --rebuild-every 20ms --concurrency 32 --capacity 1k");
    assert_eq!((code, said.as_str()), (0, ""), "{report:#}");
    assert!(
        first_number(report.fact("filter: rebuilds").unwrap()) >= 1.0,
        "{report:#}"
    );
    assert!(first_number(report.fact("rows inserted").unwrap()) > 100.0);

    assert!(
        report
            .fact("false-positive rate")
            .unwrap()
            .ends_with(" % at the end"),
        "{report:#}"
    );

    assert_eq!(report.held("no existing row was denied"), Some(true));
}

#[test]
fn every_kind_serves_while_it_is_rebuilt_and_rows_come() {
    for kind in [
        "bloom", "blocked", "split", "counting", "fuse8", "fuse16", "ribbon", "rfilter",
    ] {
        let flags = "--requests 30k --items 5k --writes 5% --rebuild-every 50ms --concurrency 8";
        let (code, report, said) = BINARY.report(&format!("{flags} --filter {kind}"));
        assert_eq!((code, said.as_str()), (0, ""), "{kind}: {report:#}");

        assert_eq!(
            report.held("the filter knows every row of the database"),
            Some(true),
            "{kind}"
        );
    }
}

#[test]
fn a_filter_that_lacks_rows_breaks_the_run() {
    for more in ["", "--batch 16", "--rebuild-every 10ms --duration 500ms"] {
        let requests = if more.contains("--duration") {
            ""
        } else {
            "--requests 20k"
        };

        let (code, report, _) = BINARY.report(&format!("{requests} --items 10k --lose-keys 5% {more}"));
        assert_eq!(code, 6, "{more}: {report:#}");

        let invariants = report["invariants"].as_array().unwrap();
        let broken: Vec<&str> = invariants
            .iter()
            .filter(|invariant| invariant["held"] == false)
            .map(|invariant| invariant["name"].as_str().unwrap())
            .collect();

        assert_eq!(
            broken,
            [
                "no existing row was denied",
                "the filter knows every row of the database",
                "rows are found after the run"
            ],
            "{more}"
        );
    }
}

#[test]
fn a_folder_gives_the_filter_to_the_next_run() {
    let scratch = Scratch::new().unwrap();
    let folder = scratch.path().join("filter");
    let flags = format!(
        "--requests 20k --items 5k --writes 5% --folder {}",
        folder.display()
    );
    let (code, first, _) = BINARY.report(&flags);

    assert_eq!(code, 0, "{first:#}");

    assert!(
        first
            .fact("filter: keys")
            .unwrap()
            .contains("built from 5,000 rows"),
        "{first:#}"
    );

    let (code, second, _) = BINARY.report(&flags);
    assert_eq!(code, 0, "{second:#}");

    assert!(
        second
            .fact("filter: keys")
            .unwrap()
            .contains("as an earlier process left it"),
        "{second:#}"
    );

    let (code, larger, _) = BINARY.report(&format!("{flags} --bits 16"));
    assert_eq!(code, 0, "{larger:#}");

    assert!(
        larger
            .fact("filter: keys")
            .unwrap()
            .contains("built from 5,000 rows"),
        "{larger:#}"
    );

    // With another hash function, the stored filter is not used.
    let (code, third, said) = BINARY.report(&format!("{flags} --hash sip"));
    assert_eq!(code, 0, "{third:#}");
    assert!(said.contains("may change in its next release"), "{said}");

    assert!(
        third
            .fact("filter: keys")
            .unwrap()
            .contains("built from 5,000 rows"),
        "{third:#}"
    );
}

#[test]
fn every_kind_is_compared_on_the_same_keys() {
    let output = BINARY.run("--compare-filters --items 20k --json - --requests 100 --fail-on p50<1ns");
    let table = output.stderr;
    assert_eq!(output.code, Some(3), "{table}");
    let json: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(json["results"][0]["filter"], "bloom");
    assert!((0.007..0.0095).contains(&json["results"][0]["false_positive_rate"].as_f64().unwrap()));

    let bloom = table.lines().find(|line| line.starts_with("bloom ")).unwrap();
    let columns: Vec<&str> = bloom.split_whitespace().collect();
    assert!(
        (9.9..10.1).contains(&columns[1].parse::<f64>().unwrap()),
        "{bloom}"
    );
    assert!(
        (0.7..0.95).contains(&columns[3].parse::<f64>().unwrap()),
        "{bloom}"
    );

    for kind in [
        "blocked", "split", "counting", "fuse8", "fuse16", "ribbon", "rfilter",
    ] {
        assert!(
            table
                .lines()
                .any(|line| line.starts_with(kind) && line.ends_with(|end: char| end.is_ascii_digit()))
        );
    }

    assert!(table.contains("held: no kind denied a key"), "{table}");
    assert!(bloom.len() <= 80, "{bloom}");
}

#[test]
fn an_interrupted_run_gives_the_partial_report() {
    let ended = BINARY
        .start("--duration 1h --items 10k --details")
        .under_way()
        .interrupt();
    let text = &ended.stdout;
    assert_eq!(ended.code, Some(130), "{ended:?}");
    assert!(
        text.contains("verdict: interrupted") && text.contains("no existing row was denied"),
        "{text}"
    );
}

#[test]
fn the_report_has_ids_and_the_numbers_of_the_pattern() {
    let (code, report, stderr) =
        BINARY.report("-algorithm=bloom_filter -requests=20000 -hash=xxhash -bits=102400 -position=7");
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");
    assert_eq!(report["work"]["unit"], "requests");
    assert_eq!(report["work"]["count"], 20_000);

    // In this style, `-bits` is the size of the whole filter.
    assert!(
        (12_800.0..13_000.0).contains(&report.measure("filter_memory").unwrap()),
        "{:#}",
        report["measures"]
    );
    assert!(
        (0.003..0.015).contains(&report.measure("false_positive_rate").unwrap()),
        "{:#}",
        report["measures"]
    );
    assert_eq!(report.measure("false_negatives"), Some(0.0));
}

#[test]
fn a_trace_gives_the_database_calls_with_and_without_a_filter() {
    let scratch = Scratch::new().unwrap();
    let file = scratch.path().join("trace.csv");
    // Every 3 s, a request for one of 10 rows, and one for an absent row.
    let lines = (0..100).map(|index| format!("{0},/{1},200\n{0},/gone,404\n", 3 * index, index % 10));
    std::fs::write(&file, format!("time,url,status\n{}", String::from_iter(lines))).unwrap();

    let flags = format!("--trace '{}' --filter fuse16 --capacity 20", file.display());
    let (code, report, said) = BINARY.report(&flags);
    assert_eq!(code, 0, "{said}");

    let ends =
        |row: usize| ["filtered", "hits", "database_calls"].map(|end| report["results"][row][end].clone());
    // Without a filter, the absence is cached for 5 s, which saves every second call.
    assert_eq!(ends(0), [0, 90 + 50, 10 + 50]);
    assert_eq!(ends(1), [100, 90, 10]);
}

#[test]
fn the_warm_up_counts_for_no_figure_and_the_run_is_shown_without_its_filter() {
    let (code, report, said) = BINARY.report(
        "--items 100 --warmup 100ms --requests 500 --present-share 0% --db-latency 1ms --filter fuse16",
    );
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{said}");

    let rate = report.fact("false-positive rate").unwrap();
    assert!(rate.contains("of 500 absent keys"), "{rate}");

    // Without the filter, each request waits for the database.
    let workers: f64 = report["config"]["concurrency"].as_str().unwrap().parse().unwrap();
    let without = report.measure("baseline_per_s").unwrap();
    assert!(without > 0.0 && without <= workers * 2_000.0, "{without}");
}
