//! Tests the program as a user runs it: exit codes, messages and reports.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::process::ExitCode;

use testkit::{Backend, Binary, Report, Test, tests};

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
    suite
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
        ("--warmup 1s", "needs --duration"),
        ("--bits 0.5", "1 to 64 bits"),
        ("--positions 40", "1 to 32 positions"),
        ("--payload 8", "from 16 bytes"),
        ("--outage 5", "with a unit"),
        ("--kill --duration 1s", "cannot be used with"),
        ("--url redis://127.0.0.1", "does not go with --backend memory"),
        ("--virtual-time", "leave it out"),
        ("--backend mysql", "possible values"),
    ] {
        BINARY.refuses(args, 2, why);
    }
}

#[cfg(not(feature = "kafka"))]
fn a_backend_that_is_not_built_in_is_named_with_the_command() {
    let command = "cargo run --release --bin hinted-handoff --features kafka -- --backend kafka";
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

    let ceilings = report["ceilings"].as_array().unwrap();
    let server = ceilings.iter().find(|ceiling| ceiling["id"] == "server");
    assert!(
        server.is_some_and(|ceiling| ceiling["ops_per_s"].as_f64() > Some(0.0)),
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
    }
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
