//! The figures of the load run.

use bench::{__private::format::grouped, Label, Report};

use crate::{prices::Pace, workload::RunState};

/// Adds the figures of the exchange.
pub(crate) fn add_facts(state: &RunState, report: &mut Report) {
    let counts = state.measured();
    report.add_fact(
        Label::new("orders_per_round_trip", "orders in a round trip"),
        format!("{:.1}", state.orders_per_round_trip()),
    );
    report.add_fact(Label::new("trades", "trades"), grouped(counts.trades));
    report.add_fact(
        Label::new("duplicates", "repeated orders"),
        format!("{}, each executed once", grouped(counts.repeated)),
    );

    if counts.starts > 1 {
        report.add_fact(
            Label::new("engine_starts", "lives of the engine").shown_as("starts of the engine"),
            counts.starts,
        );
    }

    for (pace, counts) in state.read_counts.lock().iter() {
        let name = match pace {
            Pace::Fast => Label::new("fast_subscriber", "prices read by a fast subscriber"),
            Pace::Slow => Label::new("slow_subscriber", "prices read by a slow subscriber"),
        };
        let value = format!(
            "{}; {} were replaced by newer ones",
            grouped(counts.read),
            grouped(counts.skipped)
        );
        report.add_fact(name, value);
    }
}
