//! Finds the leading results of a saved report. The JSON has their figures, but not their wording.

use bench::{
    ExtendedReport, Highlight, Measurement, MeasurementUnit,
    format::{bytes, grouped, nanos, percent},
};

/// Adds the results that the pattern of `report` exists for to its top.
pub(crate) fn restore(report: &mut ExtendedReport) {
    for id in leading_ids(&report.benchmark) {
        let measure = report.measures().iter().find(|measure| measure.id == *id);
        let highlight = match (measure, report.fact(id)) {
            (Some(measure), _) => Highlight::new(&measure.name, format_value(measure), ""),
            (None, Some(fact)) => Highlight::new(report.label(&fact.name), &fact.value, ""),
            (None, None) => continue,
        };
        report.add_highlight(highlight);
    }

    if let Some(reason) = report.fact("no_guarantee") {
        let warning = format!("stale keys are possible: {}", reason.value);
        report.add_highlight(Highlight::warning(warning));
    }
}

/// The ids of measures or facts.
fn leading_ids(benchmark: &str) -> &'static [&'static str] {
    match benchmark {
        "rate-limiter" => &["admitted"],
        "leaky-bucket" => &["peak_departure_rate"],
        "circuit-breaker" => &["bad_calls_prevented", "good_calls_rejected"],
        "cache" => &["hit_rate", "stale_entries"],
        "cache-filter" => &["false_positive_rate", "filter_memory"],
        "pubsub" => &["delivered", "lost"],
        "hinted-handoff" => &["hints", "lost"],
        "saga" => &["compensated", "parked"],
        "cqrs" => &["outcome_refused", "read_model_lag"],
        "notification" => &["sent", "dead_letters"],
        "stock-exchange" => &["trades"],
        _ => &[],
    }
}

fn format_value(measure: &Measurement) -> String {
    match measure.unit {
        MeasurementUnit::Share => percent(measure.value),
        MeasurementUnit::Bytes => bytes(measure.value as u64),
        MeasurementUnit::Seconds => nanos(measure.value * 1e9),
        _ => grouped(measure.value as u64),
    }
}
