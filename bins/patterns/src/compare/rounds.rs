//! Runs the cases of a plan, and turns their reports into a comparison.
//!
//! A *case* is one choice of a pattern on one backend. First, each *round* runs each case once at full load,
//! which gives the throughput. A latency at full load is mostly the length of a queue, so latencies come from
//! further runs: at one rate for all cases, or at the rates of a search for `--slo`.
//!
//! Each case has its own private servers, so no case meets the data of another.

use bench::{__private::format::command_line, Report, Survives};

use super::{
    case::{RunningCase, Shared},
    durability,
    plan::{Case, Load, Plan},
    results::{AtRate, Comparison, Figures, Outcome, Row},
    slo::{
        Goal, Sweep,
        search::{Search, USUAL_STEPS, round_rate},
    },
};

/// Latencies are compared at this share of the throughput of the slowest case.
const EQUAL_RATE_SHARE: f64 = 0.5;

/// A case and what has happened to it so far.
struct CaseState<'a> {
    running: RunningCase<'a>,
    /// The reports of the correct runs at full load.
    reports: Vec<Report>,
    /// Set by the first run that failed or broke an invariant. The case does not run again then.
    fault: Option<Outcome>,
    at_equal_rate: Option<AtRate>,
    sweep: Option<Sweep>,
}

/// Makes all runs of the plan, or as many as end before Ctrl-C.
pub(super) fn run(plan: &Plan, shared: &mut Shared) -> Comparison {
    let persistence = durability::of_private_redis(plan, &shared.runtime);
    let mut states: Vec<_> = plan
        .cases
        .iter()
        .map(|case| CaseState::new(plan, case, persistence))
        .collect();

    for round in 1..=plan.rounds {
        for state in &mut states {
            state.run_at_full_load(shared);
            // With `--vary`, hundreds of private servers could be waiting for their next round.
            if state.fault.is_some() || round == plan.rounds || plan.vary.is_some() {
                state.running.stop();
            }
        }
    }

    if let Some(goal) = &plan.goal {
        for state in &mut states {
            state.search(goal, plan, shared);
        }
    } else if plan.has_equal_rate_runs() {
        run_at_equal_rate(&mut states, plan, shared);
    }

    Comparison {
        definition: plan.pattern,
        pattern: plan.pattern.name,
        workload: plan.shown_workload(),
        slo: plan.goal.clone(),
        vary: plan.vary.clone(),
        is_timed: plan.requests.is_none() || plan.warmup.is_none_or(|time| !time.is_zero()),
        rows: states.into_iter().map(|state| state.into_row(plan)).collect(),
        left_out: plan.left_out.clone(),
    }
}

fn run_at_equal_rate(states: &mut [CaseState<'_>], plan: &Plan, shared: &mut Shared) {
    let slowest = states.iter().filter_map(CaseState::throughput).reduce(f64::min);
    let rate = round_rate(EQUAL_RATE_SHARE * slowest.unwrap_or_default());

    for state in states {
        if state.throughput().is_none() {
            shared.progress.cancel_runs(1);
            continue;
        }

        match state.running.run(state.load_at(rate, plan), shared) {
            Ok(report) => match failure_in(&report) {
                None => state.at_equal_rate = Some(AtRate::from_reports(rate, &[report])),
                Some(reason) => state.at_equal_rate = Some(AtRate::failed(rate, reason)),
            },
            // Some workloads have no open loop. Their throughput is right all the same.
            Err(Outcome::Failed { reason }) => state.at_equal_rate = Some(AtRate::failed(rate, reason)),
            Err(fault) => state.set_fault(fault),
        }
        state.running.stop();
    }
}

impl<'a> CaseState<'a> {
    fn new(plan: &'a Plan, case: &'a Case, persistence: Survives) -> Self {
        Self {
            running: RunningCase::new(plan, case, persistence),
            reports: Vec::new(),
            fault: None,
            at_equal_rate: None,
            sweep: None,
        }
    }

    fn run_at_full_load(&mut self, shared: &mut Shared) {
        if self.fault.is_some() {
            shared.progress.cancel_runs(1);
            return;
        }

        match self.running.run(Load::Full, shared) {
            Ok(report) => match failure_in(&report) {
                None => self.reports.push(report),
                Some(reason) => self.set_fault(Outcome::Failed { reason }),
            },
            Err(fault) => self.set_fault(fault),
        }
    }

    /// Looks for the highest rate that meets `goal`.
    fn search(&mut self, goal: &Goal, plan: &Plan, shared: &mut Shared) {
        let Some(at_full_load) = self.throughput() else {
            shared.progress.cancel_runs(USUAL_STEPS);
            return;
        };

        let mut search = Search::new(at_full_load);
        let mut sweep = Sweep::default();
        let mut has_failed_step = false;
        while let Some(rate) = search.next_rate() {
            if sweep.steps.len() >= USUAL_STEPS {
                shared.progress.add_run();
            }

            match self.running.run(self.load_at(rate, plan), shared) {
                Ok(report) => {
                    has_failed_step |= report.failure().is_some();
                    let step = goal.judge(&report, rate, plan.duration, &sweep);
                    search.record(rate, step.miss.is_none());
                    sweep.add(step);
                }
                Err(fault) => {
                    self.set_fault(fault);
                    break;
                }
            }
        }

        shared
            .progress
            .cancel_runs(USUAL_STEPS.saturating_sub(sweep.steps.len()));
        sweep.is_complete = search.next_rate().is_none();

        if has_failed_step
            && sweep.is_complete
            && let Some(lowest) = sweep.steps.first()
        {
            self.check_server_works(self.load_at(lowest.offered_per_s, plan), shared);
        }
        self.sweep = Some(sweep);
        self.running.stop();
    }

    /// Tells an overloaded server from a broken one, which also fails under a light load. The last rate before
    /// it broke would otherwise pass for its capacity.
    fn check_server_works(&mut self, light_load: Load, shared: &mut Shared) {
        shared.progress.add_run();
        match self
            .running
            .run(light_load, shared)
            .map(|report| report.failure())
        {
            Ok(None) => {}
            Ok(Some(reason)) => self.set_fault(Outcome::Failed { reason }),
            Err(fault) => self.set_fault(fault),
        }
    }

    /// After Ctrl-C, the case keeps the figures of the runs that had ended.
    fn set_fault(&mut self, fault: Outcome) {
        if !matches!(fault, Outcome::NotRun) {
            self.fault = Some(fault);
        }
    }

    /// The load that offers `per_s` units of work a second.
    fn load_at(&self, per_s: f64, plan: &Plan) -> Load {
        let per_operation = self.reports.first().map(|report| report.completed.per_operation);
        plan.load_at(per_s, per_operation.filter(|units| *units > 0.0).unwrap_or(1.0))
    }

    /// The completed work a second at full load; `None` if the case has no figures.
    fn throughput(&self) -> Option<f64> {
        let figures = Figures::from_reports(&self.reports).filter(|_| self.fault.is_none())?;
        Some(figures.completed.per_s)
    }

    /// The row of the result table. After a fault, it shows no figures, not even those of earlier runs.
    fn into_row(self, plan: &Plan) -> Row {
        let case = self.running.case;
        let outcome = match (self.fault, Figures::from_reports(&self.reports)) {
            (Some(fault), _) => fault,
            (None, Some(mut figures)) => {
                figures.at_equal_rate = self.at_equal_rate.or(figures.at_equal_rate);
                figures.slo = self.sweep;
                Outcome::Held {
                    figures: Box::new(figures),
                }
            }
            (None, None) => Outcome::NotRun,
        };

        let caveats = plan.pattern.caveats.iter().filter(|caveat| {
            let mut counts = self
                .reports
                .iter()
                .filter_map(|report| report.measure(caveat.measure));
            counts.any(|count| count > 0.0)
        });
        let mut caveats: Vec<_> = caveats.map(|caveat| caveat.word).collect();
        caveats.dedup();

        Row {
            definition: case.variant,
            variant: case.variant.name,
            backend: case.backend.label.clone(),
            kind: case.backend.kind,
            value: case.value.clone(),
            storage: case.source.describe(self.running.persistence),
            durability: self.running.durability,
            command: command_line(&plan.standalone_command(case)),
            caveats,
            cleanup_error: self.running.cleanup_error,
            outcome,
        }
    }
}

/// Why the figures of a report whose invariants held must not be shown; `None` if the run was correct.
fn failure_in(report: &Report) -> Option<String> {
    if report.verdict.exit_code != 0 {
        return Some(report.verdict.text.clone());
    }
    (report.completed.count == 0).then(|| "no work was completed".to_owned())
}
