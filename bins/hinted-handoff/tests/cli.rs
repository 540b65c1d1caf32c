//! Tests the program as a user runs it: exit codes, messages and reports.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{process::ExitCode, time::Duration};

use testkit::{Backend, Binary, RedisServer, Report, Test, eventually, tests};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_hinted-handoff"));

fn main() -> ExitCode {
    let suite = tests![
        the_report_has_ids_and_the_numbers_of_the_pattern,
        what_makes_no_sense_is_refused_with_a_reason,
        every_request_is_handled_once_and_in_order_through_outages,
        a_process_that_is_killed_goes_on_where_it_was,
    ];

    #[cfg(not(feature = "kafka"))]
    let suite = suite.and(tests![a_backend_that_is_not_built_in_is_named_with_the_command]);

    let on_postgres = tests![|test, url| test(url); hints_can_be_in_postgres];
    let on_own_redis = tests![|test, program| test(&RedisServer::builder(program).start()?);
        with_all_hints_each_counted_request_has_passed_through_the_server,
        hints_that_the_server_loses_break_an_invariant,
        a_server_that_refuses_every_hint_fails_the_run,
    ];
    suite
        .and(on_own_redis.on_own_redis(Test::setup))
        .and(on_postgres.on(
            Backend::Postgres,
            Test::setup_if(cfg!(feature = "postgres"), "postgres"),
        ))
        .main()
}

fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--keys 0", "use 1 to"),
        ("--keys 10 --targets 11", "no more than --keys"),
        ("--keys 10 --concurrency 11", "at least --concurrency"),
        ("--warmup 1s --kill", "does not go with --kill"),
        ("--all-hints --outages 2", "cannot be used with"),
        ("--bits 0.5", "bits per key must be from 1 to 64"),
        ("--positions 40", "positions per key must be from 1 to 32"),
        ("--payload 8", "use 16 to"),
        ("--outage 5", "with a unit"),
        ("--kill --duration 1s", "cannot be used with"),
        (
            "--backend memory --url redis://127.0.0.1",
            "does not go with --backend memory",
        ),
        ("--virtual-time", "leave it out"),
        ("--backend mysql", "one of memory"),
    ] {
        BINARY.refuses(args, 2, why);
    }
}

#[cfg(not(feature = "kafka"))]
fn a_backend_that_is_not_built_in_is_named_with_the_command() {
    let command = "cargo run --release -p hinted-handoff-bin --features kafka -- --backend kafka";
    BINARY.refuses("--backend kafka", 2, command);
}

fn check(args: &str) -> Report {
    let (code, report, said) = BINARY.report(args);
    assert_eq!(code, 0, "{args}: {said}{report:#}");

    let invariants = report["invariants"].as_array().unwrap();
    assert!(
        invariants.len() == 2 && invariants.iter().all(|it| it["held"] == true),
        "{args}: {report:#}"
    );
    report
}

fn every_request_is_handled_once_and_in_order_through_outages() {
    for args in [
        "",
        "--bits 2 --positions 1 --keys 100 --targets 1",
        "--concurrency 1 --outages 1",
    ] {
        let report = check(&format!("--requests 5k --outage 50ms {args}"));
        assert!(report.count("kept as a hint") > 0, "{args}: {report:#}");
        assert!(report["ceilings"][0].is_null(), "{args}: {report:#}");
    }
}

fn with_all_hints_each_counted_request_has_passed_through_the_server(server: &RedisServer) {
    let report = check(&format!("--backend {} --all-hints --requests 2k", server.url()));
    assert_eq!(report["completed"]["unit"], "hints");
    assert_eq!(report["completed"]["count"], 2_000);
    assert!(report.measure("replayed_per_s") > Some(0.0), "{report:#}");
    assert_eq!(report["durability"]["survives"], "server-restart");
    assert_eq!(report["ceilings"][0]["id"], "server", "{report:#}");
    assert!(report["ceilings"][0]["per_s"].as_f64() > Some(0.0), "{report:#}");

    let commands = server.command(&["INFO", "commandstats"]).unwrap().text();
    assert!(commands.contains("cmdstat_xadd:calls=2000,"), "{commands}");
}

fn hints_that_the_server_loses_break_an_invariant(server: &RedisServer) {
    let flags = "--all-hints --targets 1 --keys 1 --duration 1h";
    let running = BINARY.start(&format!("--backend {} {flags}", server.url()));

    // The replay still delivers the hints that it has fetched, so the script waits for one that it has not.
    let delete_newest = "local hints = redis.call('KEYS', '*:0}:streams1')
        for _, stream in ipairs(hints) do
            if redis.call('TYPE', stream).ok == 'stream' and redis.call('XLEN', stream) > 100 then
                local last_fetched = redis.call('XINFO', 'GROUPS', stream)[1][8]
                if #redis.call('XRANGE', stream, '(' .. last_fetched, '+', 'COUNT', 1) > 0 then
                    return redis.call('XTRIM', stream, 'MAXLEN', 0)
                end
            end
        end";
    eventually(Duration::from_secs(60), "hints are deleted", || {
        server
            .command(&["EVAL", delete_newest, "0"])
            .is_ok_and(|deleted| deleted.integer() > Some(0))
    });

    // Valkey counts the deleted hints until another one comes, and the run would wait two minutes for them.
    server.command(&["CONFIG", "RESETSTAT"]).unwrap();
    eventually(Duration::from_secs(60), "another hint is stored", || {
        let commands = server.command(&["INFO", "commandstats"]).unwrap().text();
        commands.contains("cmdstat_xadd:")
    });

    let ended = running.interrupt();
    assert_eq!(ended.code, Some(6), "{ended:?}");
}

fn a_server_that_refuses_every_hint_fails_the_run(server: &RedisServer) {
    // Only appends are refused, so the run can start. The outage begins with the 1,000th request. Too few requests
    // fail for the rate of errors to matter, but they take much of the time.
    server.command(&["ACL", "SETUSER", "default", "-xadd"]).unwrap();
    let flags = "--targets 1 --outages 1 --outage 1s --requests 2k --concurrency 4";

    let ended = BINARY.run(&format!("--backend {} {flags}", server.url()));
    assert_eq!(ended.code, Some(1), "{ended:?}");
    let text = ended.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        text.starts_with("FAILED") && text.contains("does not have permission"),
        "{ended:?}"
    );
}

fn hints_can_be_in_postgres(url: &str) {
    let report = check(&format!(
        "--requests 2k --outage 100ms --backend postgres --url {url}"
    ));
    assert!(report.count("kept as a hint") > 0, "{report:#}");
}

fn a_process_that_is_killed_goes_on_where_it_was() {
    let report = check("--requests 4k --outage 100ms --keys 1k --kill");
    let before = report.fact("when the process was killed").unwrap();
    assert!(!before.starts_with("0 "), "{before}");
}

fn the_report_has_ids_and_the_numbers_of_the_pattern() {
    let (code, report, stderr) =
        BINARY.report("-requests=2000 -semaphore=100 -bits=16384 -position=8 --outages 1 --outage 20ms");
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");
    assert_eq!(report["work"]["unit"], "requests");
    assert_eq!(report["work"]["count"], 2_000);

    assert!(
        report.fact("filter").unwrap().starts_with("2.00 KiB"),
        "{report:#}"
    );
    assert!(
        (1.0..=2_000.0).contains(&report.measure("hints").unwrap()),
        "{:#}",
        report["measures"]
    );
}
