//! Measures the overhead of the runner on this machine.

use std::hint::black_box;

use clock::{Clock, PreciseClock};

use crate::{Amount, BoxError, Class, Config, Harness, Outcome, Pacing, Progress, Rng, Workload, run};

/// A workload that does nothing, so that only the cost of the runner remains.
#[derive(Clone, Copy, Debug, Default)]
pub struct Noop;

impl Workload for Noop {
    type Worker = ();
    type Input = u64;
    type Output = ();

    fn classes(&self) -> &'static [Class] {
        const { &[Class::success("done")] }
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, (): &mut (), input: &u64) {
        black_box(input);
    }

    fn settle(&self, (): &mut (), _input: u64, (): ()) -> Outcome {
        Outcome::Class(0)
    }
}

/// Measures the runner with the concurrency and the sampling of `config`. This takes about 0.1 s.
///
/// # Errors
///
/// Returns an error if the run cannot be started.
// Inlined into the measuring program, to be compiled with its level of optimisation.
#[inline]
pub fn calibrate(config: &Config) -> Result<Harness, BoxError> {
    // Debug builds are not used for measurements, and the full length would take seconds.
    const ROUNDS: u64 = if cfg!(debug_assertions) { 1 } else { 5 };
    const OPERATIONS: u64 = if cfg!(debug_assertions) { 10_000 } else { 400_000 };

    let concurrency = config.concurrency.clamp(1, crate::cpus());
    let noop_config = Config {
        pacing: Pacing::Closed,
        amount: Amount::Requests(OPERATIONS),
        warmup: None,
        concurrency,
        progress: Progress::Quiet,
        digest: false,
        ..config.clone()
    };

    let mut noop_ns = f64::INFINITY;
    // The time of one operation on one worker. Other processes can only add time, so the fastest round
    // counts.
    for _ in 0..ROUNDS {
        let run = run(Noop, &noop_config)?;
        let total_worker_ns = run.elapsed.as_secs_f64() * 1e9 * concurrency as f64;
        noop_ns = noop_ns.min(total_worker_ns / OPERATIONS as f64);
    }

    Ok(Harness {
        clock_ns: clock_ns(&config.clock),
        noop_ns,
        // This depends on the real run, so `Harness::with_run` sets it afterwards.
        share: None,
    })
}

/// The time of one reading of `clock` in nanoseconds: also the minimum over some rounds.
#[inline]
fn clock_ns(clock: &PreciseClock) -> f64 {
    const READINGS: u32 = 20_000;

    let measure_round = || {
        let start = clock.now();
        for _ in 0..READINGS {
            black_box(clock.now());
        }
        clock.now().since(start).as_secs_f64() * 1e9 / f64::from(READINGS)
    };

    (0..5).map(|_| measure_round()).fold(f64::INFINITY, f64::min)
}
