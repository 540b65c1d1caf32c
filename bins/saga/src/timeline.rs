//! The history of a saga, as text and as the example of a report.

use std::fmt::Write;

use bench::{__private::format::nanos, Example, ExampleEvent};
use saga::{Entry, History};

/// The history as text, for a terminal.
pub(crate) fn text(history: &History) -> String {
    let mut text = format!(
        "{} {}{}\n",
        history.head.saga,
        history.outcome(),
        cause_suffix(history)
    );
    for (entry, micros) in timed_entries(history) {
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "{:>12}  {}",
            format!("+{}", format_micros(micros)),
            describe(entry)
        );
    }

    let steps: Vec<_> = history
        .steps
        .iter()
        .map(|(name, state)| format!("{name} {}", state.as_str()))
        .collect();

    let _ = writeln!(
        text,
        "steps: {}\nvalue: {}",
        steps.join(", "),
        without_control_chars(&history.value)
    );
    text
}

/// The history as the example of a report.
pub(crate) fn example(history: &History) -> Example {
    let events = timed_entries(history).map(|(entry, micros)| ExampleEvent {
        text: describe(entry),
        at_ns: micros.saturating_mul(1_000),
    });

    Example {
        title: "One saga".to_owned(),
        introduction: format!(
            "{} was {}{}. Each record of its log, when it was written, and how long after the one before.",
            history.head.saga,
            history.outcome(),
            cause_suffix(history)
        ),
        events: events.collect(),
    }
}

/// The entries with their times, in microseconds since the first one.
fn timed_entries(history: &History) -> impl Iterator<Item = (&Entry, u64)> {
    let start = history.entries.first().map_or(0, |entry| entry.at);
    let entries = history.entries.iter();
    entries.map(move |entry| (entry, entry.at.saturating_sub(start)))
}

fn describe(entry: &Entry) -> String {
    let step = entry
        .step
        .as_ref()
        .map_or_else(String::new, |step| format!("{step} "));

    let reason = if entry.reason.is_empty() {
        String::new()
    } else {
        format!(": {}", without_control_chars(&entry.reason))
    };

    format!("{step}{}{reason}", entry.kind.as_str())
}

/// The text that follows the outcome: `, as` and the cause; empty if there is none.
fn cause_suffix(history: &History) -> String {
    history.cause.as_ref().map_or_else(String::new, |cause| {
        format!(", as {}", without_control_chars(&cause.to_string()))
    })
}

fn format_micros(micros: u64) -> String {
    if micros == 0 {
        "0".to_owned()
    } else {
        nanos(micros as f64 * 1e3)
    }
}

/// Replaces control characters, so that text from outside cannot move the cursor of a terminal.
pub(crate) fn without_control_chars(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect()
}
