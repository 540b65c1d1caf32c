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
        format!("behind for {:.1} ms", 1e3 * end.caught_up.as_secs_f64()),
    );

    let done = rebuilds.done.lock();
    if let Some(failed) = &*rebuilds.failed.lock() {
        report.add_fact("rebuild failed", failed);
    }

    let mut rates: Vec<f64> = done.iter().map(Rebuild::per_s).collect();
    rates.sort_unstable_by(f64::total_cmp);

    if let (Some(slowest), Some(events)) = (rates.first(), done.iter().map(|rebuild| rebuild.events).max()) {
        let median = rates[rates.len() / 2];
        let value = format!(
            "{} of up to {} events; {} events/s at the median, at least {}/s",
            rates.len(),
            grouped(events),
            quantity(median),
            quantity(*slowest)
        );

        report.add_fact("rebuilds while commands went on", value);
    }

    report.stages.extend(shop.reads.report("read of one's own write"));
}
