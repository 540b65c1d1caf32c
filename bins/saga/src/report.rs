//! The figures of the report, and the timeline on its page.

use bench::{
    __private::format::{grouped, percent},
    Highlight, Label, Report,
};
use binkit::Runtime;
use saga::{History, Recovered, SagaLog};

use crate::{state::RunState, timeline};

/// The results that lead the report.
pub(crate) fn highlights(report: &Report) -> Vec<Highlight> {
    let sagas = report.completed.count;
    let compensated = (report.measure("compensated").unwrap_or_default() * sagas as f64).round() as u64;
    let parked = report.measure("parked").unwrap_or_default() as u64;

    let outcome = |name, count: u64, remark: &str| {
        let share = percent(count as f64 / sagas.max(1) as f64);
        Highlight::new(name, share, format!("{} {remark}", grouped(count)))
    };
    let mut highlights = vec![
        outcome(
            "completed",
            sagas.saturating_sub(compensated + parked),
            "orders ran all their steps",
        ),
        outcome("compensated", compensated, "orders failed and were undone"),
    ];

    if parked > 0 {
        let command = report
            .fact("parked_command")
            .map(|fact| format!(": {}", fact.value));
        let warning = format!(
            "{} parked sagas wait for an operator{}",
            grouped(parked),
            command.unwrap_or_default()
        );
        highlights.push(Highlight::warning(warning));
    }
    highlights
}

/// Reports the sagas that an earlier run has `left_over`, the crashes of this run, and how an operator finds
/// the parked sagas.
pub(crate) fn add_recovery_facts<L: SagaLog + Clone>(
    report: &mut Report,
    state: &RunState<L>,
    left_over: Recovered,
    operator_flags: Option<String>,
) {
    let recovered = *state.recovered.lock();

    if finished_count(left_over) > 0 {
        report.add_fact(
            Label::new("finished_from_earlier_run", "finished first, for an earlier run")
                .shown_as("sagas of an earlier run finished"),
            grouped(finished_count(left_over)),
        );
    }

    if state.faults.crash_every.is_some() {
        report.add_fact(
            Label::new("coordinator_crashes", "coordinators that died").shown_as("coordinator crashes"),
            grouped(state.coordinator.crashes()),
        );
        report.add_fact(
            Label::new("sagas_recovered", "sagas that the next one finished")
                .shown_as("sagas finished after a crash"),
            grouped(finished_count(recovered)),
        );
    }

    // A saga is parked if it waits for an operator.
    if state.ended().parked > 0
        && let Some(operator_flags) = operator_flags
    {
        report.add_fact(
            Label::new("parked_command", "parked sagas wait for an operator"),
            format!("saga list {operator_flags} --parked"),
        );
    }
}

const fn finished_count(recovered: Recovered) -> u64 {
    recovered.completed + recovered.undone + recovered.parked
}

/// Adds the history of the saga that the workload has picked as an example, or a warning if it cannot be read.
pub(crate) fn add_example<L: SagaLog + Clone>(report: &mut Report, runtime: &Runtime, state: &RunState<L>) {
    let sample_saga = state.sample_saga.lock().clone();
    let Some(id) = sample_saga else { return };

    let log = state.coordinator.log();
    let history = runtime.block_on(log.load(&id)).and_then(|stored| {
        let read = |stored| History::read(&stored, log.capability().backend);
        stored.map(read).transpose()
    });

    match history {
        Ok(history) => report.example = history.as_ref().map(timeline::example),
        Err(error) => {
            let warning = format!("the timeline of {id} cannot be read: {error}");
            report.highlights.push(Highlight::warning(warning));
        }
    }
}
