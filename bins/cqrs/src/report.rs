//! The facts of the report.

use bench::{
    Report,
    format::{grouped, quantity},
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

    report.add_fact("events stored", stored);
    report.add_fact(
        "read models after the last command",
        format!("behind for {:.1} ms", 1e3 * end.catch_up_time.as_secs_f64()),
    );

    let completed = rebuilds.completed.lock();
    if let Some(last_error) = &*rebuilds.last_error.lock() {
        report.add_fact("rebuild failed", last_error);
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

        report.add_fact("rebuilds while commands went on", value);
    }

    report.stages.extend(shop.reads.report("read of one's own write"));
}
