//! The ceiling of a database: the throughput of a `SELECT` that does no work.

use std::time::Duration;

use bench::{Amount, BoxError, Ceiling, Class, Config, Label, Outcome, Rng, Workload};

use crate::driver::measuring_time;

const MEASURING_TIME: Duration = measuring_time(Duration::from_millis(300));

/// A connection to a database.
pub(super) trait BareSelect: Send + Sync + 'static {
    /// Sends a `SELECT` that does no work; returns whether it succeeded.
    fn bare_select(&self) -> impl Future<Output = bool> + Send;
}

/// Measures the selects of `database` in a loop with the settings of the `run`.
pub(super) fn ceiling(run: &Config, database: impl BareSelect) -> anyhow::Result<Ceiling> {
    let config = run.alone(Amount::Duration(MEASURING_TIME));
    let selects = bench::run(Selects(database), &config).map_err(anyhow::Error::from_boxed)?;

    let label = Label::new("server", "bare SELECT on the same server");
    Ok(Ceiling::new(label, selects.ops_per_s()))
}

// The outcomes of an operation, as indexes into `classes`.
const DONE: u8 = 0;
const FAILED: u8 = 1;

/// Lets the load runner repeat a select, without any checks.
struct Selects<D>(D);

impl<D: BareSelect> Workload for Selects<D> {
    type Worker = ();
    type Input = ();
    type Output = bool;

    fn classes(&self) -> &'static [Class] {
        const { &[Class::success("done"), Class::error("failed")] }
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, _rng: &mut Rng) {}

    async fn op(&self, (): &mut (), (): &()) -> bool {
        self.0.bare_select().await
    }

    fn settle(&self, (): &mut (), (): (), succeeded: bool) -> Outcome {
        Outcome::Class(if succeeded { DONE } else { FAILED })
    }
}
