//! The binary as a user runs it: its exit codes, its messages, its reports.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use testkit::Binary;

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_pubsub"));

/// The number that a figure begins with.
fn number(text: &str) -> u64 {
    text.split(' ').next().unwrap().replace(',', "").parse().unwrap()
}

#[test]
fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--patterns orders..x", "has an empty token"),
        ("--patterns >.x", "wildcard > before its end"),
        ("--patterns 0", "use 1 to"),
        ("--subscribers 0", "use 1 to"),
        ("--publishers 2 --concurrency 2", "cannot be used with"),
        ("--payload 8", "use 32 to"),
        ("--overflow spill", "the choices are block, drop-oldest"),
        ("--batch 0", "use 1 to"),
        (
            "--topics 100k --subscribers 10k",
            "topics x subscribers is too large",
        ),
        ("--stall-subscriber 5", "with a unit"),
        (
            "--backend memory --url redis://127.0.0.1",
            "does not go with --backend memory",
        ),
        ("--backend redis --url mysql://127.0.0.1", "--url"),
        ("--virtual-time", "leave it out"),
        ("--backend mysql", "one of memory"),
        ("--backend scylla", "no subscriptions; use --backend memory"),
    ] {
        BINARY.refuses(args, 2, why);
    }
}

#[cfg(not(feature = "kafka"))]
#[test]
fn a_backend_that_is_not_built_in_is_named_with_the_command() {
    for backend in ["kafka", "kafka-cluster"] {
        let command = format!("cargo run --release -p pubsub-bin --features kafka -- --backend {backend}");
        BINARY.refuses(&format!("--backend {backend}"), 2, &command);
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
fn every_message_is_accounted_for_whatever_happens_to_a_slow_subscriber() {
    // A stall of 1h ends with the run. Only that certainly loses messages, however slow the publishers are.
    for (overflow, stall, more) in [
        ("block", "50ms", ""),
        ("drop-oldest", "1h", ""),
        ("drop-newest", "1h", "--batch 16 --patterns 20"),
        ("conflate", "1h", "--subscribers 10"),
        ("disconnect", "1h", ""),
        ("drop-oldest", "50ms", "--queue-group --subscribers 8"),
    ] {
        let args =
            format!("--requests 20k --overflow {overflow} --stall-subscriber {stall} --capacity 100 {more}");
        let (code, report, _) = BINARY.report(&args);
        assert_eq!(code, 0, "{args}: {report:#}");

        let invariants = report["invariants"].as_array().unwrap();
        assert!(
            invariants.len() == 4 && invariants.iter().all(|invariant| invariant["held"] == true),
            "{args}"
        );

        // Other members of a group read what the slow one does not.
        if !more.contains("group") {
            assert_eq!(
                number(report.fact("reported as lost").unwrap()) > 0,
                overflow != "block",
                "{args}: {report:#}"
            );
        }
    }
}

#[test]
fn a_message_that_goes_missing_in_silence_is_an_invariant_that_broke() {
    // The first message, one in the middle, and the last.
    for flags in [
        "--lose-message 1",
        "--lose-message 100 --queue-group",
        "--lose-message 1000",
    ] {
        let output = BINARY.run(&format!("--requests 1k --quiet --patterns > {flags}"));
        let text = output.stdout;
        assert_eq!(output.code, Some(6), "{flags}: {text}");
        assert!(
            text.contains("BROKEN  every matching message was delivered or reported as lost"),
            "{text}"
        );

        let unwrapped = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            unwrapped.contains("999 delivered, 0 lost, 0 gaps, of 1,000"),
            "{text}"
        );
    }
}

#[test]
fn an_open_loop_tells_three_times() {
    let (code, report, _) = BINARY.report("--requests 2k --rate 20k");
    assert_eq!(code, 0, "{report:#}");

    let stages: Vec<&str> = report["stages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|stage| stage["name"].as_str().unwrap())
        .collect();

    assert_eq!(stages, ["delivery", "end to end"]);

    let p50 = |stage: usize| {
        report["stages"][stage]["latency"]["percentiles"][1]["ns"]
            .as_u64()
            .unwrap()
    };

    assert!(p50(0) <= p50(1), "{report:#}");
}

#[test]
fn an_interrupted_run_gives_the_partial_report() {
    for more in ["", "--overflow block --stall-subscriber 1h"] {
        let ended = BINARY
            .start(&format!("--duration 1h --details {more}"))
            .under_way()
            .interrupt();
        let text = &ended.stdout;

        assert_eq!(ended.code, Some(130), "{ended:?}");
        assert!(text.contains("verdict: interrupted"), "{text}");
        assert!(
            text.contains("held    every matching message was delivered or reported as lost"),
            "{text}"
        );
    }
}

#[test]
fn the_report_has_ids_and_the_numbers_of_the_pattern() {
    let (code, report, stderr) = BINARY.report("--requests 1k --batch 10 --patterns a.* --subscribers 3");
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");
    assert_eq!(report["work"]["unit"], "messages");
    assert_eq!(report["work"]["count"], 1_000);

    assert_eq!(report.measure("delivered"), Some(3_000.0));
    assert_eq!(report.measure("lost"), Some(0.0));
}

#[test]
fn the_headline_counts_deliveries_and_none_of_the_warm_up() {
    let flags = "--requests 1k --batch 10 --patterns a.* --subscribers 3 --rate 1k --warmup 100ms";
    let (code, report, stderr) = BINARY.report(flags);
    assert_eq!(code, 0, "{stderr}");

    let completed = &report["completed"];
    assert_eq!(completed["unit"], "deliveries");
    assert_eq!(completed["count"], 3_000);
    assert_eq!(report.measure("delivered"), Some(3_000.0));
    assert_eq!(completed["latency"], report["stages"][1]["latency"]);
    assert_eq!(report["summary"]["offered_per_s"], 1_000.0);
    assert_eq!(completed["offered_per_s"], 30_000.0);
}

#[test]
fn messages_that_a_slow_subscriber_misses_are_dropped_and_not_completed() {
    let flags = "--requests 1k --patterns > --overflow drop-oldest --capacity 100 --stall-subscriber 1h";
    let (code, report, stderr) = BINARY.report(flags);
    assert_eq!(code, 0, "{stderr}");

    let [count, dropped] = ["count", "dropped"].map(|member| report["completed"][member].as_u64().unwrap());
    // The subscriber has taken up to 32 messages before it stalls, and they do not count towards its capacity.
    assert!(count <= 132 && count + dropped == 1_000, "{count} and {dropped}");
}

#[test]
fn sigterm_gives_the_partial_report_as_ctrl_c_does() {
    let mut command = BINARY.command("--duration 1h");
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut progress = BufReader::new(child.stderr.take().unwrap());
    progress.read_line(&mut String::new()).unwrap();

    // `timeout` sends the signal twice: to the process, and to its group.
    let script = format!("kill -TERM {0}; kill -TERM {0}", child.id());
    Command::new("sh").args(["-c", &script]).status().unwrap();

    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130));
    assert!(output.stdout.starts_with(b"INTERRUPTED"), "{output:?}");
}
