//! A short second run without the cache or the filter, so that a report shows what that part gains.

use std::time::Duration;

use bench::{
    __private::format::{nanos, quantity},
    Amount, BoxError, Class, Config, Fact, Label, Machine, Measurement, MeasurementUnit, Outcome, Pacing,
    Report, Rng, Workload,
};

/// The baseline takes a tenth of the time of the run, within these bounds.
const MIN_LENGTH: Duration = Duration::from_millis(100);
const MAX_LENGTH: Duration = Duration::from_secs(10);

/// Runs `workload`, from which the caller has removed `part`, after the run of `report` and with as many
/// workers. Adds the result as a fact, and returns the requests a second.
///
/// Returns `None` after a run at a fixed rate, whose throughput says nothing about its parts, after an
/// interruption, and if more than 1 % of the calls fail.
pub fn baseline(
    part: &str,
    workload: impl Workload,
    config: &Config,
    report: &mut Report,
) -> Option<Measurement> {
    if !matches!(config.pacing, Pacing::Closed) || report.summary.interrupted {
        return None;
    }

    let length = Duration::from_secs_f64(report.summary.elapsed_s / 10.0).clamp(MIN_LENGTH, MAX_LENGTH);
    let config = config.alone(Amount::Duration(length));
    let classes = workload.classes();
    let batch = workload.unit().batch() as f64;

    let run = bench::run(Unchecked(workload), &config).ok()?;
    let without = Report::new(part, "", classes, &config, &run, Machine::this());
    if without.summary.interrupted || without.summary.error_rate > 0.01 {
        return None;
    }

    let per_s = without.summary.ops_per_s * batch;
    let value = format!(
        "{} requests a second, p99 {}; with it, {} and {}",
        quantity(per_s),
        p99(&without)?,
        quantity(report.summary.ops_per_s * batch),
        p99(report)?
    );

    let fact = Fact::new(Label::new("baseline", "without the *"), value).filled_with(part);
    let name = format!("requests a second {}", fact.name);
    report.facts.push(fact);
    Some(Measurement::new(
        "baseline_per_s",
        &name,
        per_s,
        MeasurementUnit::Ratio,
    ))
}

fn p99(report: &Report) -> Option<String> {
    Some(nanos(report.latency()?.at(0.99)? as f64))
}

/// The operations of a workload, without its final check, which has been made.
struct Unchecked<W>(W);

impl<W: Workload> Workload for Unchecked<W> {
    type Worker = W::Worker;
    type Input = W::Input;
    type Output = W::Output;

    fn classes(&self) -> &'static [Class] {
        self.0.classes()
    }

    fn worker(&self, id: usize) -> impl Future<Output = Result<W::Worker, BoxError>> + Send {
        self.0.worker(id)
    }

    fn input(&self, index: u64, rng: &mut Rng) -> W::Input {
        // The inputs of the run again would find their own entries in the cache.
        self.0.input(index, &mut Rng::new(rng.next_u64(), index))
    }

    fn op(&self, worker: &mut W::Worker, input: &W::Input) -> impl Future<Output = W::Output> + Send {
        self.0.op(worker, input)
    }

    fn settle(&self, worker: &mut W::Worker, input: W::Input, output: W::Output) -> Outcome {
        self.0.settle(worker, input, output)
    }
}
