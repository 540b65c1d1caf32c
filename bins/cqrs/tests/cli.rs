//! Tests the binary as a user sees it: exit codes, messages and reports.

use std::thread;

use testkit::{Binary, Scratch};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_cqrs"));

const STORED: &str = "what was acknowledged is stored, and nothing else";
const INVARIANTS: [&str; 4] = [
    STORED,
    "the read model of accounts equals the oracle",
    "the read model of orders equals the oracle",
    "no read missed the write that it waited for",
];

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--accounts 0", "use 1 to"),
        ("--distribution round", "uniform, zipf"),
        ("--shards 0", "1..=1024"),
        ("--shards 4 --folder x", "does not go with a directory"),
        ("--rebuild-every 0s", "above zero"),
        ("--rebuild-every 5", "with a unit"),
        ("--read-back 0", "use at least 1"),
        ("--virtual-time", "leave it out"),
        (
            "--backend memory --url redis://127.0.0.1",
            "does not go with --backend memory",
        ),
        ("--backend redis --folder x", "does not go with --backend redis"),
        ("--backend redis --url mysql://127.0.0.1", "--url"),
        ("--backend kafka", "redis-cluster"),
        (
            "--feed mysql://127.0.0.1",
            if cfg!(feature = "kafka") {
                "--feed"
            } else {
                "--features kafka"
            },
        ),
        ("--folder /dev/null/x --requests 10", "cannot be created"),
    ] {
        let code = if args.starts_with("--folder") { 1 } else { 2 };
        BINARY.refuses(args, code, why);
    }
}

#[test]
fn runs_that_begin_together_in_a_new_folder_both_hold() {
    let scratch = Scratch::new().unwrap();
    let flags = format!("--folder {} --requests 30", scratch.path().join("new").display());

    thread::scope(|scope| {
        for run in [(); 2].map(|()| scope.spawn(|| BINARY.report(&flags))) {
            let (code, report, said) = run.join().unwrap();
            assert_eq!(code, 0, "{said}{report:#}");
        }
    });
}

#[test]
fn the_report_says_how_many_commands_were_refused() {
    let (_, report, _) = BINARY.report("--requests 1k --warmup 10ms");

    for class in ["done", "refused"] {
        let counted = report.measure(&format!("outcome_{class}"));
        assert_eq!(counted, Some(report.count(class) as f64), "{report:#}");
    }
}

#[test]
fn every_read_model_equals_the_oracle() {
    for args in [
        "--requests 30k --rebuild-every 20ms --shards 16",
        "--requests 10k --accounts 1",
        "--requests 5k --accounts 100 --read-back 1 --concurrency 8 --shards 16",
        "--requests 5k --rate 50k --distribution zipf",
    ] {
        let (code, report, _) = BINARY.report(args);
        assert_eq!(code, 0, "{args}: {report:#}");

        assert!(
            INVARIANTS
                .iter()
                .all(|invariant| report.held(invariant) == Some(true)),
            "{args}: {report:#}"
        );

        assert!(
            report.count("done") > report.count("refused") && report.count("failed") == 0,
            "{args}"
        );
    }
}

#[test]
fn a_run_goes_on_with_what_the_last_one_left_in_the_folder() {
    let scratch = Scratch::new().unwrap();
    let args = format!(
        "--folder {} --requests 3k --accounts 100",
        scratch.path().display()
    );

    let mut events = Vec::new();
    for _ in 0..2 {
        let (code, report, _) = BINARY.report(&args);
        assert_eq!(code, 0, "{report:#}");
        let stored = report.fact("events stored").unwrap().replace(',', "");
        events.push(stored.split(' ').next().unwrap().parse::<u64>().unwrap());
        assert_eq!(report.held(STORED), Some(true));
    }

    assert!(events[0] > 1_500 && events[1] > 2 * events[0] - 500, "{events:?}");
}

#[test]
fn an_event_that_a_read_model_passes_over_is_an_invariant_that_broke() {
    let ended = BINARY.run("--requests 1k --quiet --skip-event 100");
    assert_eq!(ended.code, Some(6), "{}", ended.stdout);

    assert!(
        ended
            .stdout
            .contains("BROKEN  the read model of accounts matches the commands"),
        "{}",
        ended.stdout
    );
}

#[test]
fn an_interrupted_run_gives_the_partial_report() {
    let scratch = Scratch::new().unwrap();
    for more in [String::new(), format!("--folder {}", scratch.path().display())] {
        let ended = BINARY
            .start(&format!("--duration 1h --details {more}"))
            .under_way()
            .interrupt();
        assert_eq!(ended.code, Some(130), "{ended:?}");

        assert!(
            ended.stdout.contains(&format!("held    {STORED}")),
            "{}",
            ended.stdout
        );
    }
}

#[test]
fn the_report_has_ids_and_the_numbers_of_the_pattern() {
    let (code, report, stderr) = BINARY.report("--requests 1k --accounts 10 --read-back 1");
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");
    assert_eq!(report["work"]["unit"], "commands");
    assert_eq!(report["work"]["count"], 1_000);

    assert_eq!(report.measure("stale_reads"), Some(0.0));
}
