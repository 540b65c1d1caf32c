//! The binary as a user runs it: its exit codes, its messages, its reports, its journal.

use std::{fs, time::Duration};

use testkit::{Binary, Scratch, eventually};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_stock-exchange"));

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--traders 0", "use 1 to"),
        ("--symbols 0", "use 1 to"),
        ("--symbols A.B", "letters, digits"),
        ("--symbols A,A", "a unique name"),
        ("--concurrency 5", "use --traders"),
        (
            "--backend memory --url redis://127.0.0.1",
            "does not go with --backend memory",
        ),
        ("--backend redis --url mysql://127.0.0.1", "--url"),
        ("--virtual-time", "leave it out"),
    ] {
        BINARY.refuses(args, 2, why);
    }
}

#[cfg(not(feature = "kafka"))]
#[test]
fn a_backend_that_is_not_built_in_is_named_with_the_command() {
    let command = "cargo run --release -p stock-exchange-bin --features kafka -- --backend kafka";
    BINARY.refuses("--backend kafka", 2, command);
}

#[test]
fn a_server_that_is_not_there_is_said_in_a_line() {
    // No server listens on port 1.
    BINARY.refuses(
        "--backend redis --url redis://127.0.0.1:1 --requests 10",
        1,
        "unavailable",
    );
}

#[test]
fn every_order_is_answered_and_the_books_balance_also_when_the_engine_starts_again() {
    for flags in [
        "--traders 50 --symbols 3",
        "--traders 300 --symbols OAK --restart 200ms",
    ] {
        let (code, report, said) = BINARY.report(&format!("--duration 600ms {flags}"));
        assert_eq!(code, 0, "{flags}: {said}{report:#}");

        let invariants = report["invariants"].as_array().unwrap();
        assert_eq!(invariants.len(), 4, "{report:#}");

        assert_eq!(
            report.fact("lives of the engine"),
            flags.contains("restart").then_some("2"),
            "{report:#}"
        );

        assert!(
            report.count("placed") > 0 && report.count("failed") == 0,
            "{report:#}"
        );
        assert!(report.measure("orders_per_round_trip") > Some(1.0), "{report:#}");
        assert_eq!(report["durability"]["survives"], "nothing");
        assert_ne!(report.fact("trades"), Some("0"), "{report:#}");
    }
}

#[test]
fn a_journal_is_kept_where_it_was_asked_for_and_continued_by_the_next_run() {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("x.journal");
    let run = |flags: &str| format!("--requests 500 --quiet --journal {} {flags}", path.display());

    let mut before = Vec::new();
    for round in 0..3 {
        // The last record of a process that was killed may be incomplete.
        let kept = before.len() - 7 * usize::from(round == 2);
        if round > 0 {
            fs::write(&path, &before[..kept]).unwrap();
        }

        let ended = BINARY.run(&run("--traders 5"));
        assert_eq!(ended.code, Some(0), "{ended:?}");

        let journal = fs::read(&path).unwrap();
        assert!(journal.starts_with(b"exchange journal 1\n") && journal.len() > before.len() + 2_000);
        assert!(round == 2 || journal.starts_with(&before));
        before = journal;
    }

    BINARY.refuses(&run("--traders 6"), 2, "--traders 5 --symbols OAK,");
    fs::write(&path, "something else").unwrap();
    BINARY.refuses(&run(""), 1, "not a journal of an exchange");
}

#[test]
fn a_journal_that_loses_orders_breaks_an_invariant() {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("x.journal");
    let running = BINARY.start(&format!("--traders 5 --journal {}", path.display()));

    eventually(Duration::from_secs(60), "the journal has orders", || {
        fs::metadata(&path).is_ok_and(|file| file.len() > 4_000)
    });
    fs::File::options()
        .write(true)
        .open(&path)
        .unwrap()
        .set_len(2_000)
        .unwrap();

    let ended = running.interrupt();
    assert_eq!(ended.code, Some(6), "{ended:?}");
}

#[test]
fn a_journal_has_one_process() {
    let scratch = Scratch::new().unwrap();
    let flags = format!("--traders 5 --journal {}/x.journal", scratch.path().display());
    let running = BINARY.start(&flags).under_way();
    BINARY.refuses(&flags, 1, "another process has the journal");
    assert_eq!(running.interrupt().code, Some(130));
}

#[test]
fn an_interrupted_run_gives_the_partial_report() {
    let ended = BINARY
        .start("--traders 20 --serve 127.0.0.1:0 --details")
        .under_way()
        .interrupt();
    assert_eq!(ended.code, Some(130), "{ended:?}");
    assert!(
        ended.stderr.contains("the page is at http://127.0.0.1:"),
        "{ended:?}"
    );
    assert!(
        ended.stdout.contains("held    each order was executed once"),
        "{ended:?}"
    );
}
