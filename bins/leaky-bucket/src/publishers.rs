//! The workload: each operation is one publisher, which appends one burst of entries to the stream. The run
//! ends when all entries have *departed*, that is, when the shapers have released them.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bench::{BoxError, Class, ClassKind, Invariant, Measurement, Outcome, Rng, RunFacts, Unit, Workload};
use streams::{ErrorKind, Result, Stream};
use tokio::time::sleep;

use crate::{Args, departure_stats::DepartureStats, payload};

pub(crate) struct Publishers<S> {
    pub(crate) stream: S,
    pub(crate) stats: Arc<DepartureStats>,
    /// The number of entries that each publisher sends.
    pub(crate) burst: u64,
    /// The number of entries that publisher 0 sends in addition.
    pub(crate) flood: u64,
    /// The size of an entry in bytes.
    pub(crate) payload: usize,
    pub(crate) args: Arc<Args>,
}

/// Entries per call of `append`.
const APPEND_BATCH: u64 = 1_000;
/// Pause before appending again to a full stream.
const FULL_STREAM_PAUSE: Duration = Duration::from_micros(500);
/// If nothing departs for this long, the run ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl<S: Stream> Publishers<S> {
    /// Appends entries, and waits while the stream is full. `numbers` count from 0, those in payloads from 1.
    async fn append(&self, publisher: u32, numbers: std::ops::Range<u64>) -> Result<()> {
        let write = |number| payload::write(publisher, number as u32 + 1, self.payload);
        let mut remaining: Vec<_> = numbers.map(write).collect();
        while !remaining.is_empty() {
            let results = self.stream.append(remaining.clone()).await;
            let done = results.iter().take_while(|result| result.is_ok()).count();
            self.stats.arrive(publisher, done as u64);
            remaining.drain(..done);

            match results.into_iter().nth(done) {
                Some(Err(error)) if error.kind() == ErrorKind::Overloaded => sleep(FULL_STREAM_PAUSE).await,
                Some(Err(error)) => return Err(error),
                _ => {}
            }
        }

        Ok(())
    }

    /// Waits until all entries have departed, or until none has departed for `IDLE_TIMEOUT`.
    async fn departed(&self) {
        let mut before = 0;
        let mut idle_time = Duration::ZERO;
        loop {
            let departed = self.stats.departed.load(Ordering::Acquire);
            if departed >= self.stats.arrived.load(Ordering::Acquire) || idle_time >= IDLE_TIMEOUT {
                return;
            }

            idle_time = if departed == before {
                idle_time + POLL_INTERVAL
            } else {
                Duration::ZERO
            };

            before = departed;
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl<S: Stream + 'static> Workload for Publishers<S> {
    type Worker = ();
    type Input = u64;
    type Output = Result<()>;

    fn classes(&self) -> &'static [Class] {
        &[
            Class {
                name: "published",
                kind: ClassKind::Success,
            },
            Class {
                name: "failed",
                kind: ClassKind::Error,
            },
        ]
    }

    fn unit(&self) -> Unit {
        Unit::new("entries").in_batches_of(self.burst as usize)
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, index: u64, _rng: &mut Rng) -> u64 {
        index
    }

    async fn op(&self, (): &mut (), publisher: &u64) -> Result<()> {
        let count = if *publisher == 0 {
            self.flood + self.burst
        } else {
            self.burst
        };

        for first in (0..count).step_by(APPEND_BATCH as usize) {
            self.append(*publisher as u32, first..count.min(first + APPEND_BATCH))
                .await?;
        }
        Ok(())
    }

    fn settle(&self, (): &mut (), _: u64, published: Result<()>) -> Outcome {
        match published {
            Ok(()) => Outcome::Class(0),
            Err(error) => Outcome::Error(1, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        if !run.interrupted {
            binkit::wait(self.departed());
        }
        self.stats.invariants(&self.args, run.interrupted)
    }

    fn measures(&self) -> Vec<Measurement> {
        let worst_burst = self.stats.departures.peak();
        vec![
            Measurement::new(
                "rate_used",
                "rate used",
                self.stats.used(),
                bench::MeasurementUnit::Share,
            ),
            Measurement::count("worst_burst", "most departures in 10 ms", worst_burst.into()),
        ]
    }
}
