//! Tests the program as a user runs it: exit codes, messages and reports.

use testkit::Binary;

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_leaky-bucket"));

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--publishers 0", "use at least 1"),
        ("--rate 0", "use at least 1"),
        ("--rate 1G", "up to 10M"),
        ("--consumers 100", "1 to 64"),
        ("--consumers 1 --kill-consumer", "needs a second consumer"),
        ("--compare --json -", "writes no report"),
        ("--compare --kill-consumer", "cannot be used with"),
        ("--payload 4", "from 8 bytes"),
        ("--url redis://127.0.0.1", "does not go with --backend memory"),
        ("--backend redis --url mysql://127.0.0.1", "--url"),
        ("--backend mysql", "possible values"),
    ] {
        BINARY.refuses(args, 2, why);
    }
}

#[cfg(not(feature = "kafka"))]
#[test]
fn a_backend_that_is_not_built_in_is_named_with_the_command() {
    let command = "cargo run --release --bin leaky-bucket --features kafka -- --backend kafka";
    BINARY.refuses("--backend kafka", 2, command);
}

#[test]
fn bursts_come_in_and_a_constant_rate_goes_out() {
    for args in [
        "",
        "--consumers 4 --kill-consumer",
        "--rate 500 --publishers 40 --burst 5 --flood 0",
    ] {
        let args = format!("--publishers 2k --rate 10k {args}");
        let args = if args.contains("--rate 500") {
            args.replacen("--publishers 2k --rate 10k ", "", 1)
        } else {
            args
        };

        let (code, report, said) = BINARY.report(&args);
        assert_eq!(code, 0, "{args}: {said}{report:#}");

        let invariants = report["invariants"].as_array().unwrap();
        assert!(
            invariants.len() >= 3 && invariants.iter().all(|it| it["held"] == true),
            "{args}: {report:#}"
        );
        assert!(report.fact("out: over time").unwrap().contains('█'), "{report:#}");
        assert_eq!(
            report.fact("rate back when a consumer was killed").is_some(),
            args.contains("kill")
        );
    }
}

#[test]
fn a_comparison_names_the_flags_that_have_no_effect() {
    for (flags, note) in [
        ("--payload 16 --ahead 64 --quiet", ""),
        // 2 is the default of `--consumers`, but a comparison has one consumer.
        (
            "--burst 8 --rate 5 --consumers 2 --flood 0 --concurrency 3",
            "note: no effect with --compare: --burst, --rate, --consumers, --flood, --concurrency\n",
        ),
    ] {
        let ended = BINARY.run(&format!("--compare --publishers 100 {flags}"));
        assert_eq!(ended.code, Some(0), "{ended:?}");
        assert_eq!(ended.stderr, note);
    }
}

#[test]
fn the_report_has_ids_and_the_numbers_of_the_pattern() {
    let (code, report, stderr) = BINARY.report("--requests 200 --flood 0");
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");
    assert_eq!(report["work"]["unit"], "entries");
    assert_eq!(report["work"]["count"], 200);

    assert_eq!(report["config"]["publishers"], "50");
}
