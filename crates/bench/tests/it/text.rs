//! The report as shown in a terminal.

use bench::Report;

use crate::samples::{closed, empty, full};

#[test]
fn columns_with_long_names_stand_apart_and_in_line() {
    let mut report = full();
    "spacing of departures".clone_into(&mut report.stages[0].name);
    let text = report.to_string();
    let mut lines = text
        .lines()
        .skip_while(|line| !line.ends_with("  spacing of departures"));
    let head = lines.next().unwrap();
    let rows: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();

    assert!(
        rows.len() > 5 && rows.iter().all(|row| row.chars().count() == head.len()),
        "{text}"
    );
}

/// The text before the first section.
fn beginning(report: &Report) -> String {
    report
        .to_string()
        .split("\n\noutcomes\n")
        .next()
        .unwrap()
        .to_owned()
}

#[test]
fn a_report_begins_with_the_verdict_and_three_figures() {
    let text = beginning(&closed());
    let lines: Vec<_> = text.lines().filter(|line| !line.is_empty()).collect();
    assert_eq!(
        lines[0],
        "OK  rate-limiter: the run is complete, and its check passed"
    );

    for (line, begins) in lines[1..].iter().zip([
        "  throughput   900/s ",
        "  p99 latency  ",
        "  correctness  no key exceeds its quota: 64 keys",
    ]) {
        assert!(line.starts_with(begins), "{text}");
    }

    assert_eq!(lines.len(), 4, "{text}");
}

#[test]
fn a_run_that_was_not_correct_begins_with_what_broke_and_no_figure() {
    let mut report = closed();
    report.invariants[0].held = false;
    report.judge(&[]);

    let text = beginning(&report);
    assert!(
        text.starts_with("FAILED  rate-limiter: the run was not correct"),
        "{text}"
    );
    assert!(
        text.ends_with("  broken       no key exceeds its quota: 64 keys"),
        "{text}"
    );
    assert!(!text.contains("throughput"), "{text}");
}

#[test]
fn an_interrupted_run_and_a_crossed_threshold_are_not_ok() {
    assert!(beginning(&empty()).starts_with("INTERRUPTED  rate-limiter: interrupted"));
    assert!(beginning(&full()).starts_with("FAILED  rate-limiter: threshold crossed: p99<5ms"));
}

#[test]
fn the_headline_says_if_the_rate_was_not_sustained() {
    for (operations, on_schedule, conclusion) in [
        (10_000, 0.995, "the run is complete, and"),
        (9_990, 0.9, "the run is complete, and"),
        (
            5_000,
            0.01,
            "the rate was not sustained: 50 % of the calls never started;",
        ),
        (
            10_000,
            0.03,
            "the rate was not sustained: 97 % of the calls started late;",
        ),
    ] {
        let mut report = closed();
        report.summary.planned = Some(10_000);
        report.summary.operations = operations;
        report.summary.on_schedule = Some(on_schedule);

        let text = beginning(&report);
        let headline = format!("OK  rate-limiter: {conclusion} its check passed\n");
        assert!(text.starts_with(&headline), "{text}");

        // The page also points out a stall, and then has no green tick either.
        let page = bench::html::render(&report);
        assert_eq!(page.contains("not sustained"), on_schedule < 0.99);
        assert_eq!(page.contains("class=\"verdict warn\""), on_schedule < 0.99);
    }
}
