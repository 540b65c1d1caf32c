//! The history of a saga, as text and as a section of the report.

use std::fmt::Write;

use bench::{format::nanos, html::escape};
use saga::{Entry, History};

/// The history as text, for a terminal.
pub(crate) fn text(history: &History) -> String {
    let mut text = format!(
        "{} {}{}\n",
        history.head.saga,
        history.outcome(),
        cause_suffix(history)
    );
    for TimedEntry { entry, micros, .. } in timed_entries(history) {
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

/// The history as a section of the HTML report.
pub(crate) fn html(history: &History) -> String {
    let entries = timed_entries(history);
    // At least 1, since the bars are divided by it.
    let total_micros = entries.last().map_or(0, |last| last.micros).max(1) as f64;

    let mut rows = String::new();
    for TimedEntry {
        entry,
        previous_micros,
        micros,
    } in entries
    {
        // The ends of the bar, in percent of the whole duration.
        let from = 100.0 * previous_micros as f64 / total_micros;
        let to = 100.0 * micros as f64 / total_micros;

        let _ = writeln!(
            rows,
            "<tr><th scope=\"row\">{}</th><td>{}</td><td class=\"bar\"><svg viewBox=\"0 0 100 8\" \
             preserveAspectRatio=\"none\" aria-hidden=\"true\"><path class=\"track\" d=\"M0 0H100V8H0z\"/>\
             <path class=\"own area\" d=\"M{from:.2} 0H{to:.2}V8H{from:.2}z\"/></svg></td></tr>",
            escape(&describe(entry)),
            format_micros(micros)
        );
    }

    format!(
        "<section>\n<h2>One saga</h2>\n<p>{} was {}{}. Each record of its log, when it was written, and how long after \
         the one before.</p>\n<div class=\"scroll\" role=\"region\" aria-label=\"One saga\" tabindex=\"0\">\n\
         <table class=\"ceilings\">\n<thead><tr><th scope=\"col\">what</th><th scope=\"col\">after</th>\
         <td class=\"bar\"></td></tr></thead>\n<tbody>\n{rows}</tbody>\n</table>\n</div>\n</section>\n",
        escape(history.head.saga.as_str()),
        history.outcome(),
        escape(&cause_suffix(history))
    )
}

/// An entry with its times, in microseconds since the first entry.
struct TimedEntry<'a> {
    entry: &'a Entry,
    /// The time of the entry before it.
    previous_micros: u64,
    micros: u64,
}

fn timed_entries(history: &History) -> Vec<TimedEntry<'_>> {
    let start = history.entries.first().map_or(0, |entry| entry.at);
    let mut timed = Vec::with_capacity(history.entries.len());

    let mut previous_micros = 0;
    for entry in &history.entries {
        let micros = entry.at.saturating_sub(start);
        timed.push(TimedEntry {
            entry,
            previous_micros,
            micros,
        });
        previous_micros = micros;
    }

    timed
}

fn describe(entry: &Entry) -> String {
    let step = entry
        .step
        .as_ref()
        .map_or_else(String::new, |step| format!("{step} "));

    let reason = if entry.why.is_empty() {
        String::new()
    } else {
        format!(": {}", without_control_chars(&entry.why))
    };

    format!("{step}{}{reason}", entry.what.as_str())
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
