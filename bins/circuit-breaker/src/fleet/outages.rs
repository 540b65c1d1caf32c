//! The outages of a fleet as a workload, so that they have a report.
//!
//! An operation lasts from the start of an outage until all processes have *stopped*: their circuits are open.
//! The probes and the recovery follow when it is settled, and are not part of its latency.

use std::{sync::Arc, time::Duration};

use bench::{BoxError, Check, Class, Label, Measurement, Outcome, Rng, RunFacts, Unit, Workload};
use binkit::count_or_no;
use parking_lot::Mutex;

use super::{Args, Dependency, Process, measure_concurrent_probes, measure_recovery, measure_stop_delays};

/// The workload. It needs a run with one worker.
pub(super) struct Outages {
    /// The processes, until the worker takes them.
    pub(super) processes: Mutex<Option<Vec<Process>>>,
    pub(super) dependency: Arc<Dependency>,
    pub(super) agree: u32,
    pub(super) findings: Arc<Mutex<Findings>>,
}

#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The processes that stopped although too few had seen an outage.
    pub(super) stopped_by_too_few: usize,
    /// For each outage and each process that was not cut off, the time from the detection until it stopped.
    pub(super) stop_delays: Vec<Duration>,
    pub(super) recovery_times: Vec<Duration>,
    pub(super) max_concurrent_probes: u32,
    /// The error that has ended the run.
    pub(super) error: Option<anyhow::Error>,
}

impl Findings {
    pub(super) fn summary(&self, args: &Args, count: u32) -> String {
        let (agree, backend) = (args.fleet.agree, args.location.kind());
        let lines = [
            format!("{count} processes, {agree} of which have to agree, {backend}"),
            format!(
                "  an outage that {agree} detect stops all others after {}",
                median_and_max(&self.stop_delays)
            ),
            format!(
                "  calls at a time while it lasts: {}, of 1 allowed",
                self.max_concurrent_probes
            ),
            format!(
                "  when it is over, all call again after {}",
                median_and_max(&self.recovery_times)
            ),
            format!(
                "  processes that were stopped by too few: {}",
                self.stopped_by_too_few
            ),
        ];
        lines.join("\n") + "\n"
    }
}

impl Outages {
    /// Steps 3 and 4 of an outage that has stopped all processes.
    async fn probe_and_recover(
        &self,
        processes: &[Process],
        stop_delays: Vec<Duration>,
    ) -> anyhow::Result<()> {
        let probes = measure_concurrent_probes(&self.dependency, processes.len() as u32).await;
        let recovery_time = measure_recovery(processes, &self.dependency).await?;

        let mut findings = self.findings.lock();
        findings.stop_delays.extend(stop_delays);
        findings.max_concurrent_probes = findings.max_concurrent_probes.max(probes);
        findings.recovery_times.push(recovery_time);
        Ok(())
    }
}

impl Workload for Outages {
    type Worker = Vec<Process>;
    type Input = ();
    /// The stop delays; `None` if an earlier outage has failed.
    type Output = Option<anyhow::Result<Vec<Duration>>>;

    fn classes(&self) -> &'static [Class] {
        const { &[Class::success("all stopped")] }
    }

    fn unit(&self) -> Unit {
        Unit::new("outages")
    }

    async fn worker(&self, _id: usize) -> Result<Vec<Process>, BoxError> {
        Ok(self.processes.lock().take().ok_or("a fleet has one worker")?)
    }

    fn input(&self, _index: u64, _rng: &mut Rng) {}

    async fn op(&self, processes: &mut Vec<Process>, (): &()) -> Self::Output {
        if self.findings.lock().error.is_some() {
            return None;
        }
        Some(measure_stop_delays(processes, &self.dependency, self.agree).await)
    }

    fn settle(&self, processes: &mut Vec<Process>, (): (), stop_delays: Self::Output) -> Outcome {
        let finish = |delays| binkit::wait(self.probe_and_recover(processes, delays));
        if let Some(Err(error)) = stop_delays.map(|result| result.and_then(finish)) {
            self.findings.lock().error = Some(error);
        }
        Outcome::Class(0)
    }

    fn checks(&self, _run: &RunFacts) -> Vec<Check> {
        let findings = self.findings.lock();
        let probes = findings.max_concurrent_probes;
        let stopped = findings.stopped_by_too_few;

        vec![
            Check::new(
                Label::new("probes_within_limit", "no more probes ran at a time than allowed"),
                probes <= 1,
                format!("the fleet ran {probes} of 1 allowed probes at a time"),
            ),
            Check::new(
                Label::new("none_stopped_by_too_few", "no process was stopped by too few")
                    .shown_as("no circuit opened before enough processes agreed"),
                stopped == 0,
                format!("{} processes stopped early", count_or_no(stopped as u64)),
            ),
        ]
    }

    fn measures(&self) -> Vec<Measurement> {
        let findings = self.findings.lock();
        vec![
            Measurement::time(
                "time_to_stop",
                "time until another process stops",
                median(&findings.stop_delays),
            ),
            Measurement::time(
                "time_to_recover",
                "time to recover",
                median(&findings.recovery_times),
            ),
        ]
    }
}

fn median(times: &[Duration]) -> Duration {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

fn median_and_max(times: &[Duration]) -> String {
    let max = times.iter().copied().max().unwrap_or_default();
    format!("{} ms (maximum {})", median(times).as_millis(), max.as_millis())
}
