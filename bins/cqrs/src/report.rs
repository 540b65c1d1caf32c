//! The facts of the report.

use bench::{
    __private::format::{grouped, nanos, percent, quantity},
    Highlight, Label, Report,
};

use crate::{
    rebuilds::{Rebuild, Rebuilds},
    workload::RunState,
};

pub(crate) fn add<S>(shop: &RunState<S>, rebuilds: &Rebuilds, report: &mut Report) {
    let end = shop.end.lock();
    let stored = format!(
        "{} in {} streams",
        grouped(end.events),
        grouped(end.streams as u64)
    );

    report.add_fact(Label::new("events_stored", "events stored"), stored);
    report.add_fact(
        Label::new("read_model_lag", "read models after the last command").shown_as("lag of the read models"),
        format!("behind for {:.1} ms", 1e3 * end.catch_up_time.as_secs_f64()),
    );

    let completed = rebuilds.completed.lock();
    if let Some(last_error) = &*rebuilds.last_error.lock() {
        report.add_fact(Label::new("rebuild_error", "rebuild failed"), last_error);
    }

    let mut rates: Vec<f64> = completed.iter().map(Rebuild::events_per_second).collect();
    rates.sort_unstable_by(f64::total_cmp);

    let max_events = completed.iter().map(|rebuild| rebuild.events).max();
    if let (Some(slowest), Some(max_events)) = (rates.first(), max_events) {
        let median = rates[rates.len() / 2];
        let value = format!(
            "{} of up to {} events; {} events/s at the median, at least {}/s",
            rates.len(),
            grouped(max_events),
            quantity(median),
            quantity(*slowest)
        );

        report.add_fact(
            Label::new("rebuilds", "rebuilds while commands went on").shown_as("rebuilds under load"),
            value,
        );
    }

    report.stages.extend(shop.reads.report("read of one's own write"));
}

/// The results that lead the report.
pub(crate) fn highlights(report: &Report) -> Vec<Highlight> {
    let measure = |id| report.measure(id).unwrap_or_default();
    let accepted = percent(measure("outcome_done") / report.completed.count.max(1) as f64);
    let rejected = format!(
        "{} commands broke a rule and were rejected",
        grouped(measure("outcome_refused") as u64)
    );
    let lag = nanos(1e9 * measure("read_model_lag"));

    let mut highlights = vec![
        Highlight::new("accepted", accepted, rejected),
        Highlight::new("read lag", lag, "until the read models had the last event"),
    ];
    let error = report.fact("rebuild_error");
    highlights.extend(error.map(|error| Highlight::warning(format!("a rebuild failed: {}", error.value))));
    highlights
}
