//! Runs orders on a saga log, and writes the report.

use std::{
    fs,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use anyhow::Context;
use bench::{ExitStatus, Fact, Report, format::grouped};
use binkit::Runtime;
use parking_lot::Mutex;
use saga::{History, Recovered, SagaLog, Stored};

use crate::{
    Args, ceilings::Writes, coordinator::Coordinator, shop::Ledger, state::RunState, timeline,
    workload::OrderWorkload,
};

/// Runs the orders on `log`, and measures bare writes to `ceiling_log` for comparison.
///
/// `ledger` has the accounts and the stock, and `id_prefix` begins the id of each saga. `operator_flags` are
/// the flags with which an operator reaches `log` after the run. `server_facts` is called after the run.
pub(crate) fn measure<L: SagaLog + Clone>(
    args: &Args,
    runtime: &Runtime,
    ledger: Arc<Ledger>,
    [log, ceiling_log]: [L; 2],
    id_prefix: String,
    operator_flags: Option<String>,
    server_facts: impl FnOnce() -> Vec<Fact>,
) -> anyhow::Result<ExitStatus> {
    let config = args.run.config(None);
    let ceiling = binkit::alone(
        &config,
        "the four writes of a saga, without a saga",
        Writes { log: ceiling_log },
    )?;

    let coordinator = Coordinator::new(ledger, log, args.faults.crash_every)?;
    // Finishes the sagas of an earlier run that was killed, so that they do not change the totals during this
    // one.
    let left_over = runtime.block_on(coordinator.finish())?;
    let initial_totals = runtime.block_on(coordinator.ledger().totals())?;

    let state = Arc::new(RunState {
        coordinator,
        shop: args.shop.clone(),
        faults: args.faults.clone(),
        id_prefix,
        initial_totals,
        completed: Default::default(),
        undone: Default::default(),
        parked: Default::default(),
        sample_saga: Mutex::default(),
        final_state: Mutex::default(),
    });

    let workload = OrderWorkload {
        state: Arc::clone(&state),
    };
    let complete_report = |report: &mut Report| {
        args.describe(report);
        report.ceilings.push(ceiling);
        report.facts.extend(server_facts());

        add_recovery_facts(report, &state, left_over, operator_flags);
    };

    let status = binkit::drive("saga", &args.run, &config, workload, complete_report)?;

    // The HTML report is written by now. It gets the history of one saga that the workload has picked as an
    // example.
    let sample_saga = state.sample_saga.lock().clone();
    if let Some(page) = &args.run.output.report
        && let Some(id) = sample_saga
    {
        let log = state.coordinator.log();
        if let Some(stored) = runtime.block_on(log.load(&id))? {
            add_timeline(page, &stored, log.capability().backend)?;
        }
    }

    Ok(status)
}

/// Reports the sagas that an earlier run has `left_over`, the crashes of this run, and how an operator finds
/// the parked sagas.
fn add_recovery_facts<L: SagaLog + Clone>(
    report: &mut Report,
    state: &RunState<L>,
    left_over: Recovered,
    operator_flags: Option<String>,
) {
    let recovered = state.final_state.lock().recovered;

    if finished_count(left_over) > 0 {
        report.add_fact(
            "finished first, for an earlier run",
            grouped(finished_count(left_over)),
        );
    }

    if state.faults.crash_every.is_some() {
        report.add_fact("coordinators that died", grouped(state.coordinator.crashes()));
        report.add_fact(
            "sagas that the next one finished",
            grouped(finished_count(recovered)),
        );
    }

    // A saga is parked if it waits for an operator. The workload counts its own, and recovery the others.
    let parked = state.parked.load(Ordering::Relaxed) + recovered.parked;
    if parked > 0
        && let Some(operator_flags) = operator_flags
    {
        report.add_fact(
            "parked sagas wait for an operator",
            format!("saga list {operator_flags} --parked"),
        );
    }
}

const fn finished_count(recovered: Recovered) -> u64 {
    recovered.completed + recovered.undone + recovered.parked
}

/// Adds the timeline of a saga to the report, before the glossary.
fn add_timeline(page: &Path, stored: &Stored, backend: &'static str) -> anyhow::Result<()> {
    const GLOSSARY_START: &str = "<section class=\"glossary\">";
    let section = timeline::html(&History::read(stored, backend)?);
    let html = fs::read_to_string(page).with_context(|| page.display().to_string())?;
    fs::write(
        page,
        html.replacen(GLOSSARY_START, &(section + GLOSSARY_START), 1),
    )
    .with_context(|| page.display().to_string())
}
