//! Runs the cases of a plan in rounds, and turns their reports into a comparison.
//!
//! A *case* is one choice of a pattern on one backend, and a *round* runs each case once. Each case has its
//! own private servers, which live from its first run to its last. So no case meets the data of another, and
//! the server's memory after the first round is that of one run.

use bench::ExtendedReport;

use super::{
    plan::{Addresses, Case, Plan},
    progress::Progress,
    results::{Comparison, Figures, Outcome, Row},
    servers::Storage,
};
use crate::child::Runner;

/// A case and what has happened to it so far.
struct CaseState<'a> {
    case: &'a Case,
    storage: Option<CaseStorage>,
    /// The reports of the correct runs.
    reports: Vec<ExtendedReport>,
    /// Set by the first run that failed or broke an invariant. The case does not run again then.
    fault: Option<Outcome>,
}

/// The servers or directories that were started for a case: that of its backend, and that of a cache if it
/// has one.
struct CaseStorage {
    backend: Storage,
    cache: Option<Storage>,
}

/// Runs all rounds, or as many runs as end before Ctrl-C.
pub(super) fn run(plan: &Plan, runner: &Runner, progress: &mut Progress) -> Comparison {
    let mut states: Vec<_> = plan.cases.iter().map(CaseState::new).collect();

    for round in 0..plan.rounds {
        for state in &mut states {
            if state.fault.is_none() && !runner.is_interrupted() {
                let case = state.case;
                progress.begin_run(&[plan.pattern.name, case.variant.name, &case.backend.label]);
                state.run(plan, round, runner, progress);
            }

            // Dropping the storage stops the private servers of the case.
            if state.fault.is_some() || round + 1 == plan.rounds {
                state.storage = None;
            }
            // A run that was skipped counts as well, so that the progress reaches its end.
            progress.end_run();
        }
    }

    Comparison {
        definition: plan.pattern,
        pattern: plan.pattern.name,
        workload: plan.shown_workload(),
        rows: states.into_iter().map(|state| state.into_row(plan)).collect(),
        left_out: plan.left_out.clone(),
    }
}

impl<'a> CaseState<'a> {
    fn new(case: &'a Case) -> Self {
        Self {
            case,
            storage: None,
            reports: Vec::new(),
            fault: None,
        }
    }

    /// Runs the case once, and records its report or its fault.
    fn run(&mut self, plan: &Plan, round: u32, runner: &Runner, progress: &mut Progress) {
        let result = self.ensure_storage(round).and_then(|addresses| {
            anyhow::ensure!(!runner.is_interrupted(), "interrupted");
            runner.run_load_test(&plan.arguments(self.case, &addresses), || progress.tick())
        });

        // A run that was cut short is neither comparable nor a failure.
        if runner.is_interrupted() {
            return;
        }

        match result {
            Ok(report) => match fault_in(&report) {
                None => self.reports.push(report),
                Some(fault) => self.fault = Some(fault),
            },
            Err(error) => {
                let reason = format!("{error:#}");
                self.fault = Some(Outcome::Failed { reason });
            }
        }
    }

    /// Starts the storage before the first run, and returns where it is. On disk, each `round` gets a new
    /// directory.
    fn ensure_storage(&mut self, round: u32) -> anyhow::Result<Addresses> {
        let storage = match &self.storage {
            Some(storage) => storage,
            None => self.storage.insert(CaseStorage::start(self.case)?),
        };

        Ok(Addresses::new(&storage.backend, storage.cache.as_ref(), round))
    }

    /// The row of the result table. After a fault, it shows no figures, not even those of earlier runs.
    fn into_row(self, plan: &Plan) -> Row {
        let case = self.case;
        let outcome = match (self.fault, Figures::from_reports(&self.reports)) {
            (Some(fault), _) => fault,
            (None, Some(figures)) => Outcome::Held { figures },
            (None, None) => Outcome::NotRun,
        };

        Row {
            variant: case.variant.name,
            advice: case.variant.advice,
            backend: case.backend.label.clone(),
            kind: case.backend.kind,
            storage: case.source.describe(case.variant.needs_fsync),
            command: plan.shown_command(case),
            outcome,
        }
    }
}

impl CaseStorage {
    fn start(case: &Case) -> anyhow::Result<Self> {
        // With `fsync`, a private Redis writes each change to disk before it replies. A cache never needs
        // that.
        let cache_needs_fsync = false;
        let cache = case
            .cache
            .as_ref()
            .map(|(_, source)| source.start(cache_needs_fsync));

        Ok(Self {
            backend: case.source.start(case.variant.needs_fsync)?,
            cache: cache.transpose()?,
        })
    }
}

/// Why the figures of this report must not be shown; `None` if the run was correct.
fn fault_in(report: &ExtendedReport) -> Option<Outcome> {
    if let Some(broken) = report.invariants.iter().find(|invariant| !invariant.held) {
        let reason = format!("{}: {}", report.label(&broken.name), broken.detail);
        return Some(Outcome::Broken { reason });
    }

    if report.verdict.exit_code != 0 {
        let reason = report.verdict.text.clone();
        return Some(Outcome::Failed { reason });
    }

    // A server that refuses every request would otherwise look fast.
    if report.summary.operations == 0 || report.summary.error_rate > 0.5 {
        let mut messages = report.classes.iter().flat_map(|class| &class.messages);
        let example = messages.next().map_or("no message", String::as_str);
        let reason = format!("most requests failed: {example}");
        return Some(Outcome::Failed { reason });
    }

    None
}
