//! Where a load test runs, and with how many workers and requests in a batch.
//!
//! A worker that waits for a server is idle most of the time, so a server needs many more workers than there
//! are CPUs. `scripts/figures.d/defaults` measures each default against other settings.

use bench::{Ceiling, Config, RunArgs};

use crate::{LoadRun, TargetBuilder, TextArgs};

/// The default for a server, and for a directory, where concurrent writes share one sync of the disk.
const WORKERS_THAT_WAIT: usize = 256;
/// With fewer, the server is idle while the client prepares the next batch.
const MIN_WORKERS_FOR_BATCHES: usize = 4;

/// The settings of a load test that [`drive`](crate::drive) needs.
#[derive(Debug)]
#[must_use]
pub struct Setup {
    /// The storage.
    pub target: TargetBuilder,
    /// The number of requests in one operation.
    pub batch: usize,
    pub(crate) run: RunArgs,
    text: TextArgs,
    /// The number of workers unless `--concurrency` is given; `None` for one per CPU.
    workers: Option<usize>,
    ceiling: Compare,
}

/// What the throughput of a run on a server is compared with.
#[derive(Clone, Copy, Debug)]
pub enum Compare {
    /// As many bare requests for each operation as a batch has.
    WithBatch,
    /// The same, but one after the other, for a workload that cannot send them together.
    WithSequence,
    /// This many bare requests for each operation.
    WithRequests(usize),
    /// Nothing, because most operations do not reach the server.
    WithNothing,
}

impl Setup {
    /// Sends single requests, with one worker per CPU in memory, and with 256 elsewhere.
    pub fn new(target: TargetBuilder, run: &RunArgs, text: TextArgs) -> Self {
        Self {
            workers: (!target.location.is_memory()).then_some(WORKERS_THAT_WAIT),
            target: target.progress(run.progress()),
            batch: 1,
            run: run.clone(),
            text,
            ceiling: Compare::WithBatch,
        }
    }

    /// Sets the default number of workers for single requests.
    pub const fn workers(mut self, workers: usize) -> Self {
        self.workers = Some(workers);
        self
    }

    /// Sets the number of requests in one operation.
    pub const fn batch(mut self, batch: usize) -> Self {
        self.batch = batch;
        self
    }

    /// Chooses the batch size for a backend that `workers` workers saturate with batches of `size`. `flag` is the
    /// value of `--batch`. Call this after [`workers`](Self::workers).
    ///
    /// Requests are batched by default only in a run at full speed whose flags choose no number of workers.
    /// `--concurrency` and `--rate` count operations, so a default batch would multiply what they request.
    pub fn batches(self, flag: Option<usize>, workers: usize, size: usize) -> Self {
        let has_load_flags = self.run.concurrency.is_some() || self.run.rate.is_some();

        match flag {
            None if !has_load_flags && self.fills_batches(size) => self.workers(workers).batch(size),
            Some(batch) if batch > 1 => {
                // Keep as many requests in flight as the default batch does.
                let most = self.workers.unwrap_or(usize::MAX);
                let workers = (workers * size).div_ceil(batch).max(MIN_WORKERS_FOR_BATCHES);
                self.workers(workers.min(most)).batch(batch)
            }
            _ => self.batch(1),
        }
    }

    /// Chooses the ceiling of a server. The default is [`Compare::WithBatch`].
    pub const fn compare(mut self, ceiling: Compare) -> Self {
        self.ceiling = ceiling;
        self
    }

    /// Does what [`drive`](crate::drive) does after [`check`](crate::check), for a test that has to prepare
    /// something in between.
    ///
    /// # Errors
    ///
    /// Returns the first error of connecting, of `body`, and of cleaning up.
    pub fn run<T>(self, body: impl FnOnce(&LoadRun<'_>) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let flags = self.flags();
        let config = runner_config(&flags, self.batch);

        self.target.run(|target| {
            let ceiling = match self.ceiling {
                Compare::WithBatch => target.ceiling(&config, self.batch)?,
                Compare::WithSequence => target.ceiling(&config, 1)?.map(|single| Ceiling {
                    ops_per_s: single.ops_per_s / self.batch as f64,
                    ..single
                }),
                Compare::WithRequests(requests) => target.ceiling(&config, requests)?,
                Compare::WithNothing => None,
            };

            body(&LoadRun {
                target,
                flags,
                config,
                batch: self.batch,
                text: self.text,
                ceiling,
            })
        })
    }

    /// The flags of the runner, with the default number of workers.
    #[must_use]
    pub fn flags(&self) -> RunArgs {
        RunArgs {
            concurrency: self.run.concurrency.or(self.workers),
            ..self.run.clone()
        }
    }

    /// Whether rounding the run up to whole batches adds at most a thousandth to it. A run that is limited by
    /// time needs no rounding.
    const fn fills_batches(&self, size: usize) -> bool {
        let (run, size) = (&self.run, size as u64);
        run.duration.is_some() || run.requests.is_multiple_of(size) || run.requests >= 1_000 * size
    }
}

pub(crate) fn runner_config(flags: &RunArgs, batch: usize) -> Config {
    flags.config(flags.virtual_clock()).in_batches(batch)
}

/// Returns `n` such that one operation in `n` is timed until its work takes effect, which reads the clock
/// `readings` times. It is `at_full_speed` only if that would slow the run down, and the sample is large enough.
#[must_use]
pub fn timing_interval(run: &RunArgs, readings: f64, at_full_speed: u64) -> u64 {
    const MAX_READINGS_PER_S: f64 = 100_000.0;
    const MAX_SHORT_RUN: u64 = 10_000;

    let is_slow = run.rate.is_some_and(|rate| rate * readings <= MAX_READINGS_PER_S);
    let is_short = run.duration.is_none() && run.requests <= MAX_SHORT_RUN;
    if is_slow || is_short { 1 } else { at_full_speed }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::{Location, Target};

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        location: Location,
        #[command(flatten)]
        run: RunArgs,
        #[command(flatten)]
        text: TextArgs,
    }

    fn parse(flags: &str) -> Flags {
        Flags::parse_from(["test"].into_iter().chain(flags.split_whitespace()))
    }

    fn setup(flags: &str) -> Setup {
        let flags = parse(flags);
        Setup::new(Target::builder("test", &flags.location), &flags.run, flags.text)
    }

    #[test]
    fn work_that_waits_gets_more_workers() {
        for (flags, workers) in [
            ("", None),
            ("--backend disk", Some(256)),
            ("--backend redis -c 3", Some(3)),
        ] {
            assert_eq!(setup(flags).flags().concurrency, workers, "{flags}");
        }
    }

    #[test]
    fn flags_win_over_default_batches_and_keep_their_meaning() {
        for (flags, batch, expected) in [
            ("", None, (20, 250)),
            ("", Some(1), (256, 1)),
            ("", Some(7), (256, 7)),
            ("", Some(100), (50, 100)),
            ("", Some(5_000), (4, 5_000)),
            ("--concurrency 3", None, (3, 1)),
            ("--rate 10", None, (256, 1)),
            // 123 requests do not fill a default batch.
            ("--requests 123", None, (256, 1)),
        ] {
            let setup = setup(&format!("--backend redis {flags}")).batches(batch, 20, 250);
            let chosen = (setup.flags().concurrency.unwrap(), setup.batch);
            assert_eq!(chosen, expected, "{flags} {batch:?}");
        }
    }

    #[test]
    fn only_long_and_fast_runs_time_a_sample() {
        for (flags, interval) in [
            ("--requests=10k", 1),
            ("--requests=11k", 16),
            ("--rate=10k", 1),
            ("--rate=11k", 16),
            ("--duration=1s", 16),
        ] {
            assert_eq!(timing_interval(&parse(flags).run, 10.0, 16), interval, "{flags}");
        }
    }
}
