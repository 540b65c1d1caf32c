//! Runs orders on a saga log, and writes the report.

use std::sync::Arc;

use bench::{
    Durability, ExitStatus, ExtendedReport, Highlight, Label, Survives, Usage,
    format::{grouped, percent},
};
use binkit::{Backend, Fact, Report, Runtime, servers};
use parking_lot::Mutex;
use saga::{History, Recovered, SagaLog};

use crate::{
    Args, audit::Audit, ceilings::Writes, coordinator::Coordinator, shop::Ledger, state::RunState, timeline,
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
        Label::new("log", "the four writes of a saga, without a saga")
            .shown_as("the four log writes of a saga alone"),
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
        audit: (!args.backend.is_memory()).then(Audit::default),
        recovered: Mutex::default(),
    });

    let workload = OrderWorkload {
        state: Arc::clone(&state),
        durability: runtime.block_on(durability(args))?,
        in_warmup: Mutex::default(),
    };
    let complete_report = |report: &mut Report| {
        args.describe(report);
        report.ceilings.push(ceiling);
        report.facts.extend(server_facts());

        add_recovery_facts(report, &state, left_over, operator_flags);
    };

    let measured = binkit::measure("saga", &args.run, &config, workload, complete_report)?;

    let output = &args.run.output;
    let section = if output.report.is_some() {
        sample_timeline(runtime, &state)
    } else {
        Ok(String::new())
    };

    // The report is written even if the timeline cannot be read.
    let add_section = |page: String| with_section(&page, section.as_deref().unwrap_or_default());
    let status = args
        .text
        .write_with_page(output, measured, highlights, add_section)?;

    section.map(|_| status)
}

/// The results that lead the report.
fn highlights(report: &ExtendedReport) -> Vec<Highlight> {
    let sagas = report.completed().count;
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

/// What an acknowledged write to the log survives.
async fn durability(args: &Args) -> Result<Durability, Usage> {
    if args.backend != Backend::Memory {
        return Ok(servers::durability(&args.backend.config(args.url.as_deref())?).await);
    }

    let in_memory = || Durability::new(Survives::Nothing, "in memory");
    Ok(args
        .folder
        .as_deref()
        .map_or_else(in_memory, binkit::folder::durability))
}

/// Reports the sagas that an earlier run has `left_over`, the crashes of this run, and how an operator finds
/// the parked sagas.
fn add_recovery_facts<L: SagaLog + Clone>(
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

/// The history of the saga that the workload has picked as an example, as HTML; empty if there is none.
fn sample_timeline<L: SagaLog + Clone>(runtime: &Runtime, state: &RunState<L>) -> anyhow::Result<String> {
    let sample_saga = state.sample_saga.lock().clone();
    let Some(id) = sample_saga else {
        return Ok(String::new());
    };

    let log = state.coordinator.log();
    let Some(stored) = runtime.block_on(log.load(&id))? else {
        return Ok(String::new());
    };

    Ok(timeline::html(&History::read(&stored, log.capability().backend)?))
}

/// Adds a section to the HTML report, before the glossary.
fn with_section(page: &str, section: &str) -> String {
    const GLOSSARY_START: &str = "<section class=\"glossary\">";
    page.replacen(GLOSSARY_START, &format!("{section}{GLOSSARY_START}"), 1)
}
