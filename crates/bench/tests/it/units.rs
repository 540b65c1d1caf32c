//! Reports count what the user counts, also where an operation is a batch.

use bench::{Ceiling, ExitStatus, Label, Measurement, Unit, html};

use crate::samples::{extended, full};

#[test]
fn the_terminal_counts_decisions_and_says_that_latencies_are_those_of_batches() {
    let text = extended().to_string();
    for expected in [
        "throughput   425 k/s      4,250,000 decisions in 10.000 s, in batches of 500\n",
        "; each for a batch of 500 decisions",
        "failed       5.56 %       250,000 decisions",
        "durability   writes survive the end of the process (appendonly no)",
        "offered 500 k decisions/s",
        "correctness  all keys kept their quota",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn outcomes_that_the_workload_has_counted_replace_those_of_batches() {
    let mut report = extended();
    assert!(!report.to_string().contains("of these"));

    let [allowed, denied] = [0, 1].map(|class| report.classes[class].name.clone());
    report.measures.push(Measurement::outcome(&allowed, 1_062_500));
    report.measures.push(Measurement::outcome(&denied, 3_187_500));

    let text = report.to_string();
    let shares = format!("  of these     25.0 % {allowed}, 75.0 % {denied}\n");
    for expected in [
        &shares,
        "\noutcomes\n",
        "1,062,500   23.61 %",
        "250,000    5.56 %",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert!(html::render(&report).contains("<td>3,187,500</td>"));
}

#[test]
fn the_page_counts_decisions_and_names_algorithm_and_backend() {
    let page = html::render(&extended()).replace('\u{a0}', " ");
    for expected in [
        "<h1>rate-limiter: gcra on redis <small>",
        "<strong>425 k decisions a second</strong>",
        "p99 response time of a batch",
        "Decisions a second by outcome",
        "all keys kept their quota",
    ] {
        assert!(page.contains(expected), "{expected}");
    }

    assert!(!page.contains("operations a second") && !page.contains("operations/s"));
}

#[test]
fn a_bound_on_the_throughput_applies_to_decisions_that_succeeded() {
    let judged = |bound: &str| extended().judge(&[bound, "error_rate<0.1"].map(|text| text.parse().unwrap()));
    assert_eq!(judged("throughput>400k"), ExitStatus::Ok);
    assert_eq!(judged("throughput>440k"), ExitStatus::Threshold);
}

#[test]
fn json_keeps_the_name_beside_the_id_and_the_text() {
    let json = serde_json::to_value(extended()).unwrap();
    let invariant = &json["invariants"][0];

    assert_eq!(invariant["id"], "within_quota");
    assert_eq!(invariant["name"], "no key exceeds its quota");
    assert_eq!(invariant["label"], "all keys kept their quota");
    assert_eq!(json["summary"]["ops_per_s"], 900.0);
    assert_eq!(json["work"]["per_s"], 450_000.0);
}

#[test]
fn operations_of_an_excluded_class_are_not_counted() {
    let report = full().with_unit(Unit::new("updates").in_batches_of(10).without_class(0));
    assert_eq!(report.work.count, 10 * (9_000 - report.classes[0].count));
}

#[test]
fn a_finished_report_has_its_ceilings_in_the_unit_of_the_work() {
    let mut report = extended();
    report.ceilings = vec![Ceiling::new(Label::new("server", "bare GETs, * in flight"), 2.0).filled_with(64)];
    report.judge(&[]);

    let name = "bare GETs, 64 in flight";
    assert_eq!(
        serde_json::to_value(&report.ceilings[0]).unwrap(),
        serde_json::json!({"id": "server", "label": name, "name": name, "ops_per_s": 2.0, "per_s": 1_000.0})
    );
}
