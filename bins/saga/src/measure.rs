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
use saga::{History, SagaLog, Stored};

use crate::{
    Args,
    ceilings::Writes,
    coordinator::Coordinator,
    shop::Ledger,
    state::{FinalState, RunState},
    timeline,
    workload::OrderWorkload,
};

/// Runs the orders on `log`, and measures bare writes to `ceiling_log` for comparison.
///
/// `ledger` has the accounts and the stock, and `prefix` begins the id of each saga. `operator_flags` are the
/// flags with which an operator reaches `log` after the run. `server_facts` is called after the run.
pub(crate) fn measure<L: SagaLog + Clone>(
    args: &Args,
    runtime: &Runtime,
    ledger: Arc<Ledger>,
    [log, ceiling_log]: [L; 2],
    prefix: String,
    operator_flags: Option<String>,
    server_facts: impl FnOnce() -> Vec<Fact>,
) -> anyhow::Result<ExitStatus> {
    let config = args.run.config(None);
    let ceiling = binkit::alone(
        &config,
        "the four writes of a saga, without a saga",
        Writes(ceiling_log),
    )?;

    let coordinator = Coordinator::new(ledger, log, args.faults.crash_every)?;
    // These sagas are left from an earlier run that was killed.
    let left_over = runtime.block_on(coordinator.finish())?;
    let before = runtime.block_on(coordinator.ledger().totals())?;

    let shared = Arc::new(RunState {
        coordinator,
        shop: args.shop.clone(),
        faults: args.faults.clone(),
        prefix,
        before,
        completed: Default::default(),
        undone: Default::default(),
        parked: Default::default(),
        sample: Mutex::default(),
        end: Mutex::default(),
    });

    let workload = OrderWorkload(Arc::clone(&shared));
    let complete = |report: &mut Report| {
        args.describe(report);
        report.ceilings.push(ceiling);
        report.facts.extend(server_facts());

        let FinalState { recovered, .. } = *shared.end.lock();

        let finished = left_over.completed + left_over.undone + left_over.parked;
        if finished > 0 {
            report.add_fact("finished first, for an earlier run", grouped(finished));
        }

        if args.faults.crash_every.is_some() {
            report.add_fact("coordinators that died", grouped(shared.coordinator.crashes()));
            let finished = recovered.completed + recovered.undone + recovered.parked;
            report.add_fact("sagas that the next one finished", grouped(finished));
        }

        if let Some(operator_flags) =
            operator_flags.filter(|_| shared.parked.load(Ordering::Relaxed) + recovered.parked > 0)
        {
            report.add_fact(
                "parked sagas wait for an operator",
                format!("saga list {operator_flags} --parked"),
            );
        }
    };

    let status = binkit::drive("saga", &args.run, &config, workload, complete)?;
    if let Some(page) = &args.run.output.report {
        let sample = shared.sample.lock().clone();
        let log = shared.coordinator.log();
        let stored = sample
            .map(|id| runtime.block_on(log.load(&id)))
            .transpose()?
            .flatten();

        if let Some(stored) = stored {
            add_timeline(page, &stored, log.capability().backend)?;
        }
    }

    Ok(status)
}

/// Adds the timeline of a saga to the report, before the glossary.
fn add_timeline(page: &Path, stored: &Stored, backend: &'static str) -> anyhow::Result<()> {
    const BEFORE: &str = "<section class=\"glossary\">";
    let section = timeline::html(&History::read(stored, backend)?);
    let whole = fs::read_to_string(page).with_context(|| page.display().to_string())?;
    fs::write(page, whole.replacen(BEFORE, &(section + BEFORE), 1))
        .with_context(|| page.display().to_string())
}
