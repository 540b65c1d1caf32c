//! The figures of the load test.

use std::sync::atomic::Ordering;

use bench::{
    __private::format::{grouped, quantity},
    Highlight, Label, Report,
};
use binkit::count_or_no;

use crate::{totals::FinalState, workload::RunState};

/// Adds the final counts of the queue, and how long messages have waited.
pub(crate) fn add_facts(state: &RunState, end: &FinalState, report: &mut Report) {
    let ledger = &state.ledger;
    // The lower bound avoids a division by zero.
    let sent_per_s = end.measured.sent as f64 / end.elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
    let marked_repeats = ledger.marked_repeats.load(Ordering::Relaxed);

    report.add_fact(
        Label::new("sent", "sent"),
        format!("{}, {}/s", grouped(end.measured.sent), quantity(sent_per_s)),
    );
    report.add_fact(
        Label::new("opted_out", "not wanted").shown_as("dropped by preferences"),
        grouped(end.measured.dropped),
    );
    report.add_fact(
        Label::new("failed_attempts", "failed attempts"),
        grouped(end.measured.failed_attempts),
    );
    report.add_fact(
        Label::new("duplicates", "repeated, and marked").shown_as("marked duplicates"),
        grouped(marked_repeats),
    );
    report.add_fact(
        Label::new("dead_letters", "dead letters"),
        grouped(end.measured.dead),
    );

    // The wait of a reminder is the time by which it is late.
    let wait_name = if state.load.reminders {
        Label::new("reminder_delay", "late").shown_as("delay of reminders")
    } else {
        Label::new("wait", "wait of all").shown_as("wait until sent, all priorities")
    };
    for (label, wait) in [
        (
            Label::new("critical_wait", "wait of CRITICAL").shown_as("wait until sent, critical only"),
            &ledger.critical_wait,
        ),
        (wait_name, &ledger.sampled_wait),
    ] {
        report.facts.extend(wait.fact(label));
        report.stages.extend(wait.report(label.name()));
    }
}

/// The results that lead the report.
pub(crate) fn highlights(end: &FinalState) -> Vec<Highlight> {
    let unwanted = format!(
        "messages; recipients opted out of {} more",
        grouped(end.measured.dropped)
    );
    let attempts = format!(
        "messages given up on; {} attempts failed",
        count_or_no(end.measured.failed_attempts)
    );
    vec![
        Highlight::new("sent", grouped(end.measured.sent), unwanted),
        Highlight::new("dead letters", grouped(end.measured.dead), attempts),
    ]
}
