//! Measures a ceiling: the throughput of one part of an operation alone, which the whole cannot exceed.

use std::{hash::Hash, time::Duration};

use bench::{Amount, BoxError, Class, ClassKind, Config, Label, Outcome, Rng, Workload};

use crate::Ceiling;

/// A part of an operation that can be measured alone.
pub trait Part: Send + Sync + 'static {
    /// The input of the part.
    type Input: Hash + Send + Sync;

    /// Creates an input; not timed.
    fn input(&self, rng: &mut Rng) -> Self::Input;

    /// Executes the part once; returns whether it succeeded.
    fn op(&self, input: &Self::Input) -> impl Future<Output = bool> + Send;
}

/// How long the measurement of a ceiling usually takes.
pub const CEILING_TIME: Duration = measuring_time(Duration::from_millis(300));

/// Returns `full`, or a tenth of it in a debug build. Debug builds are not used for measurements, and a
/// ceiling keeps all CPUs busy for longer than the whole run of a typical test.
#[must_use]
pub const fn measuring_time(full: Duration) -> Duration {
    match full.checked_div(10) {
        Some(tenth) if cfg!(debug_assertions) => tenth,
        _ => full,
    }
}

/// Measures the ceiling of `part` in a loop with the settings of the run, for [`CEILING_TIME`].
///
/// # Errors
///
/// Returns an error if the loop cannot be started.
pub fn alone(config: &Config, label: Label, part: impl Part) -> anyhow::Result<Ceiling> {
    let config = config.alone(Amount::Duration(CEILING_TIME));
    let run = bench::run(PartWorkload(part), &config).map_err(anyhow::Error::from_boxed)?;
    Ok(Ceiling::new(label, run.ops_per_s()))
}

/// Converts the `ceiling` of single requests for a run whose operations are `batch` requests each.
#[must_use]
pub fn in_batches(ceiling: Ceiling, batch: usize) -> Ceiling {
    Ceiling {
        ops_per_s: ceiling.ops_per_s / batch as f64,
        ..ceiling
    }
}

// The outcomes of an operation, as indexes into `classes`.
const DONE: u8 = 0;
const FAILED: u8 = 1;

/// Lets the load runner repeat a part, without any checks.
struct PartWorkload<P>(P);

impl<P: Part> Workload for PartWorkload<P> {
    type Worker = ();
    type Input = P::Input;
    type Output = bool;

    fn classes(&self) -> &'static [Class] {
        &[
            Class {
                name: "done",
                kind: ClassKind::Success,
            },
            Class {
                name: "failed",
                kind: ClassKind::Error,
            },
        ]
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> P::Input {
        self.0.input(rng)
    }

    async fn op(&self, (): &mut (), input: &P::Input) -> bool {
        self.0.op(input).await
    }

    fn settle(&self, (): &mut (), _: P::Input, succeeded: bool) -> Outcome {
        Outcome::Class(if succeeded { DONE } else { FAILED })
    }
}
