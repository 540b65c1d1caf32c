//! Tests the program as a user runs it: exit codes, messages and reports.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{process::ExitCode, time::Duration};

use testkit::{Binary, Failed, RedisServer, Reply, Report, Scratch, Test, Trials, eventually, tests};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_circuit-breaker"));

const INVARIANTS: [&str; 5] = [
    "no call went through while the circuit was open",
    "no more probes ran at a time than allowed",
    "the circuit counted every call once",
    "the circuit opened in each outage",
    "the circuit was closed after the last recovery",
];

fn run(flags: &str) -> Report {
    let (code, report, _) = BINARY.report(flags);
    assert_eq!(code, 0, "{flags}: {report:#}");
    report
}

fn main() -> ExitCode {
    let in_memory = tests![
        a_run_saves_calls_and_keeps_its_word,
        without_a_circuit_nothing_is_saved,
        other_rules_and_real_time_hold_their_invariants,
        virtual_time_gives_the_same_outcome,
        what_makes_no_sense_is_refused_with_a_reason,
        a_fleet_stops_together_and_probes_once,
        a_fleet_writes_a_report_and_names_the_flags_that_have_no_effect,
        the_calls_of_a_warm_up_count_for_no_figure,
        the_page_shows_the_timeline,
        an_interrupted_run_gives_the_partial_report,
        the_report_has_ids_and_the_numbers_of_the_pattern,
    ];
    let damaged = tests![|test, program| test(program)?; a_circuit_that_the_server_opens_without_votes_breaks_an_invariant]
        .on_own_redis(Test::setup);

    let mut trials = Trials::from(in_memory);
    trials.add("damage", damaged.into());
    trials.main()
}

fn a_run_saves_calls_and_keeps_its_word() {
    // One caller, since simulated time goes on while a caller with a probe waits for a CPU. With several, the
    // scheduler would decide how long the circuit stays half-open.
    let report = run("--requests 300k --concurrency 1");
    for invariant in INVARIANTS {
        assert_eq!(report.held(invariant), Some(true), "{invariant}");
    }

    let classes = ["answered", "late", "failed", "saved", "in vain"];
    let counts = classes.map(|class| report.count(class));
    assert_eq!(counts.iter().sum::<u64>(), 300_000);

    let [answered, late, failed, saved, in_vain] = counts;
    assert!(saved > 2 * (late + failed), "{counts:?}");
    assert!(in_vain < answered / 2, "{counts:?}");

    for fact in [
        "time to open, slow",
        "time to open, failing",
        "time to recover, failing",
    ] {
        let seconds: f64 = report
            .fact(fact)
            .unwrap()
            .strip_suffix(" s")
            .unwrap()
            .parse()
            .unwrap();
        assert!(seconds < 8.0, "{fact}: {seconds}");
    }

    // The timeline covers the whole script, and most calls are rejected while the dependency fails.
    assert_eq!(report["script"]["phases"].as_array().unwrap().len(), 8);
    assert_eq!(report["timeline"].as_array().unwrap().len(), 200);

    let circuit = report.fact("each second, circuit").unwrap();
    assert_eq!(circuit.len(), 100);
    assert!(circuit[38..50].matches('O').count() >= 8, "{circuit}");
    assert!(circuit[2..12].chars().all(|second| second == '.'), "{circuit}");
}

fn without_a_circuit_nothing_is_saved() {
    for mode in ["disabled", "metrics-only"] {
        let report = run(&format!("--requests 100k --mode {mode}"));
        assert_eq!(report.count("saved") + report.count("in vain"), 0);
        assert!(report.count("failed") > 15_000);
        assert_eq!(report.fact("would have opened").is_some(), mode == "metrics-only");
    }
}

fn other_rules_and_real_time_hold_their_invariants() {
    for flags in [
        "--requests 100k --window 100 --min-calls 100 --consecutive 1M --probes 1 --ramp-up 0s",
        "--requests 100k --consecutive 5 --open-for 30s",
        "--requests 300k",
        // The script of 100 s is played in this time. In 1 s, a pause of the scheduler would be an outage.
        "--duration 5s --concurrency 4",
        "--requests 1",
        "--requests 50k --rate 100k",
    ] {
        run(flags);
    }
}

fn virtual_time_gives_the_same_outcome() {
    let of = |flags: &str| {
        let report = run(&format!("--virtual-time --requests 100k {flags}"));
        let counts = ["answered", "late", "failed", "saved"].map(|class| report.count(class));
        (counts, report.fact("each second, circuit").map(str::to_owned))
    };

    assert_eq!(of("--concurrency 1"), of("--concurrency 1"));
    assert_ne!(of("--concurrency 1"), of("--concurrency 1 --seed 2"));
}

fn what_makes_no_sense_is_refused_with_a_reason() {
    for (flags, why) in [
        ("--failures 0", "1 to 100"),
        ("--window soon", "neither a time"),
        ("--window 10 --min-calls 11", "fewer calls"),
        ("--probes 0", "at least 1"),
        ("--open-for 5", "with a unit"),
        ("--mode half", "possible values"),
    ] {
        BINARY.refuses(flags, 2, why);
    }
}

fn a_fleet_stops_together_and_probes_once() {
    let ended = BINARY.run("--fleet 4 --outages 1");
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(!ended.stderr.contains("no effect"), "{ended:?}");

    for line in ["calls at a time while it lasts: 1,", "stopped by too few: 0"] {
        assert!(ended.stdout.contains(line), "{}", ended.stdout);
    }

    BINARY.refuses("--fleet 2", 2, "less than --fleet");
    BINARY.refuses("--fleet 4 --backend kafka", 2, "redis-cluster");
}

fn a_fleet_writes_a_report_and_names_the_flags_that_have_no_effect() {
    // 10 is the default of `--probes`, but a fleet sends one probe.
    let (code, report, stderr) =
        BINARY.report("--fleet 3 --outages 1 --probes 10 --duration 1h --fail-on p99<1ms");
    assert_eq!(stderr, "note: no effect with --fleet: --probes, --duration\n");

    // A circuit opens after five calls of 2 ms.
    assert_eq!((code, report.entries_without_id()), (3, vec![]), "{report:#}");
    assert_eq!(report["completed"]["count"], 1);
    assert_eq!(
        report.held("no more probes ran at a time than allowed"),
        Some(true)
    );
    assert!(report.measure("time_to_recover") > Some(0.0), "{report:#}");
}

fn a_circuit_that_the_server_opens_without_votes_breaks_an_invariant(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let running = BINARY.start(&format!("--fleet 3 --outages 1 --backend {}", server.url()));

    // The circuit is stored from the first vote on, which is one too few.
    let mut key = String::new();
    eventually(Duration::from_secs(60), "the first vote", || {
        let keys = server.command(&["KEYS", "*:breaker1:*"]);
        key = keys.iter().flat_map(Reply::items).map(Reply::text).collect();
        !key.is_empty()
    });

    // Open for at least one second of the server's clock, which counts in microseconds.
    let now_seconds: u64 = server.command(&["TIME"])?.items()[0].text().parse()?;
    let due = ((now_seconds + 2) * 1_000_000).to_string();
    server.command(&["HSET", &key, "state", "1", "epoch", "1", "due", &due])?;

    let ended = running.end();
    assert_eq!(ended.code, Some(6), "{ended:?}");
    assert!(ended.stdout.contains("stopped by too few: 2"), "{ended:?}");
    Ok(())
}

fn the_calls_of_a_warm_up_count_for_no_figure() {
    let report = run("--requests 20k --warmup 50ms");

    let samples = report["timeline"].as_array().unwrap().iter();
    let counts = samples.flat_map(|sample| sample["counts"].as_array().unwrap());
    assert_eq!(counts.map(|count| count.as_u64().unwrap()).sum::<u64>(), 20_000);
}

fn the_page_shows_the_timeline() {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("report.html");
    let output = BINARY.run(&format!("--requests 50k --quiet --report {}", path.display()));
    assert_eq!(output.code, Some(0), "{}", output.stderr);

    let page = std::fs::read_to_string(path).unwrap();
    for text in [
        "flapping</text>",
        "recovering</text>",
        "waiting time of callers",
        "good call rejected",
    ] {
        assert!(page.contains(text), "{text}");
    }
}

fn an_interrupted_run_gives_the_partial_report() {
    let ended = BINARY.start("--duration 1h --details").under_way().interrupt();
    assert_eq!(ended.code, Some(130), "{ended:?}");

    assert!(
        ended
            .stdout
            .contains("no call went through while the circuit was open"),
        "{}",
        ended.stdout
    );
}

fn the_report_has_ids_and_the_numbers_of_the_pattern() {
    let (code, report, stderr) = BINARY.report("--requests 50k --virtual-time");
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");
    assert_eq!(report["work"]["unit"], "calls");
    assert_eq!(report["work"]["count"], 50_000);

    assert!(
        (0.5..1.0).contains(&report.measure("bad_calls_prevented").unwrap()),
        "{:#}",
        report["measures"]
    );
    assert!(
        (0.0..0.5).contains(&report.measure("good_calls_rejected").unwrap()),
        "{:#}",
        report["measures"]
    );
    assert!(
        (0.0..3.0).contains(&report.measure("time_to_open").unwrap()),
        "{:#}",
        report["measures"]
    );
}
