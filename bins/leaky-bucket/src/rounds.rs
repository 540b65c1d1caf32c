//! Runs the rounds of `--compare`, and reports on them.
//!
//! In a *round*, each contender consumes the same number of entries, and times that itself. A round is one
//! operation of the load runner, which therefore also times the filling of the streams.

use std::{sync::Arc, time::Duration};

use backends::BoxFuture;
use bench::{
    BoxError, Class, ClassKind, Completion, ExitStatus, Label, Measurement, MeasurementUnit, Outcome, Rng,
    RunArgs, Stage, Unit, Workload, format::quantity,
};
use binkit::{Ceiling, Runtime};
use tokio::{runtime::Handle, sync::Mutex};

use crate::Args;

const ROUNDS: u64 = 7;

/// One side of the comparison.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Contender {
    /// A `Consumer` of the crate `streams`.
    Streams,
    BareLoop,
}

/// The seconds that each contender took.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Round {
    streams: f64,
    bare_loop: f64,
}

impl Round {
    pub(crate) const fn set(&mut self, contender: Contender, seconds: f64) {
        match contender {
            Contender::Streams => self.streams = seconds,
            Contender::BareLoop => self.bare_loop = seconds,
        }
    }
}

/// Runs the round with this number.
type RunRound = dyn Fn(Args, u64) -> BoxFuture<'static, anyhow::Result<Round>> + Send + Sync;

/// The results so far. A round holds their lock while it runs.
#[derive(Debug, Default)]
struct Results {
    rounds: Vec<Round>,
    /// The error that has ended the comparison.
    error: Option<anyhow::Error>,
}

struct Comparison {
    args: Args,
    runtime: Handle,
    run_round: Box<RunRound>,
    results: Arc<Mutex<Results>>,
}

/// Runs all rounds, and prints them with the median of the ratios. The full report follows if a file is
/// requested.
pub(crate) fn compare(
    args: &Args,
    runtime: &Runtime,
    bare_loop_name: &str,
    run_round: impl Fn(Args, u64) -> BoxFuture<'static, anyhow::Result<Round>> + Send + Sync + 'static,
) -> anyhow::Result<ExitStatus> {
    let results = Arc::<Mutex<Results>>::default();
    let comparison = Comparison {
        args: args.clone(),
        runtime: runtime.handle().clone(),
        run_round: Box::new(run_round),
        results: Arc::clone(&results),
    };

    let run_args = RunArgs {
        requests: ROUNDS,
        concurrency: Some(1),
        quiet: true,
        ..args.run_args()
    };
    let config = run_args.config(None);
    let progress = args.run_args().progress().only_in_terminal();
    progress.announce("running the rounds");
    let (report, run, status) = binkit::measure("leaky-bucket", &run_args, &config, comparison, |report| {
        args.describe(report);

        let rounds = &results.blocking_lock().rounds;
        let seconds: f64 = rounds.iter().map(|round| round.bare_loop).sum();
        if seconds > 0.0 {
            let label = Label::new("bare_loop", "bare loop: *");
            let ceiling = Ceiling::new(label, rounds.len() as f64 / seconds);
            report.ceilings.push(ceiling.filled_with(bare_loop_name));
        }
    })?;

    let mut results = results.blocking_lock();
    if let Some(error) = results.error.take() {
        return Err(error);
    }

    args.output.print(&table(args, bare_loop_name, &results.rounds))?;
    if args.output.is_file() {
        args.output.print("\n")?;
        args.text
            .write(&args.output, (report, run, status), |_| Vec::new())?;
    }
    Ok(status)
}

fn table(args: &Args, bare_loop_name: &str, rounds: &[Round]) -> String {
    let mut text = format!(
        "taking and acknowledging, {} bytes, {}\n",
        args.payload, args.backend
    );
    text += &format!("  round   streams      {bare_loop_name}\n");

    let rate = |seconds| quantity(args.publishers as f64 / seconds);
    for (number, round) in rounds.iter().enumerate() {
        text += &format!(
            "  {number:>5}   {:>7}/s   {:>7}/s\n",
            rate(round.streams),
            rate(round.bare_loop)
        );
    }

    text + &format!("  median of the ratios: {:.2}\n", median_ratio(rounds))
}

/// The throughput of `streams` as a multiple of that of the bare loop.
fn median_ratio(rounds: &[Round]) -> f64 {
    let mut ratios: Vec<f64> = rounds
        .iter()
        .map(|round| round.bare_loop / round.streams)
        .collect();
    ratios.sort_by(f64::total_cmp);
    ratios.get(ratios.len() / 2).copied().unwrap_or(0.0)
}

impl Comparison {
    /// The finished rounds. After Ctrl-C, this waits for the one in progress, which then removes its streams.
    fn rounds(&self) -> Vec<Round> {
        binkit::wait(self.results.lock()).rounds.clone()
    }
}

impl Workload for Comparison {
    type Worker = ();
    type Input = u64;
    type Output = ();

    fn classes(&self) -> &'static [Class] {
        &[Class {
            name: "round of both",
            kind: ClassKind::Success,
        }]
    }

    fn unit(&self) -> Unit {
        Unit::new("entries").in_batches_of(self.args.publishers as usize)
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, index: u64, _rng: &mut Rng) -> u64 {
        index
    }

    async fn op(&self, (): &mut (), number: &u64) {
        let mut results = Arc::clone(&self.results).lock_owned().await;
        if results.error.is_some() {
            return;
        }

        // The round runs on the thread of the connections, as in a service. From any other thread, each batch
        // would have to move between CPUs.
        let round = (self.run_round)(self.args.clone(), *number);
        let task = self.runtime.spawn(async move {
            match round.await {
                Ok(round) => results.rounds.push(round),
                Err(error) => results.error = Some(error),
            }
        });

        if let Err(panic) = task.await {
            self.results.lock().await.error = Some(panic.into());
        }
    }

    fn settle(&self, (): &mut (), _number: u64, (): ()) -> Outcome {
        Outcome::Class(0)
    }

    fn completed(&self) -> Option<Completion> {
        let rounds = self.rounds();
        let times = Stage::new(1).ok()?;
        let mut elapsed = Duration::ZERO;
        for round in &rounds {
            let time = Duration::from_secs_f64(round.streams);
            times.record(time);
            elapsed += time;
        }

        let completion = Completion::new("entries", rounds.len() as u64 * self.args.publishers);
        Some(completion.with_elapsed(elapsed).with_latency_of(&times))
    }

    fn measures(&self) -> Vec<Measurement> {
        let ratio = median_ratio(&self.rounds());
        vec![Measurement::new(
            "ratio_to_bare_loop",
            "median of the ratios",
            ratio,
            MeasurementUnit::Ratio,
        )]
    }
}
