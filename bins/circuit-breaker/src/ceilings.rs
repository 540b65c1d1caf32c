//! The minimum cost of a call: through a closed circuit, to a function that returns at once.

use bench::{Config, Label, Rng};
use binkit::{Ceiling, Part};
use circuit_breaker::CircuitBreaker;
use clock::ManualClock;

use crate::args::RuleArgs;

/// The operation whose speed is measured.
struct ClosedCircuit(&'static CircuitBreaker<ManualClock>);

impl Part for ClosedCircuit {
    type Input = ();

    fn input(&self, _: &mut Rng) {}

    async fn op(&self, (): &()) -> bool {
        self.0.call(|| Ok::<(), ()>(())).is_ok()
    }
}

/// Measures the rate of such calls. It is the *ceiling* in the report: an upper bound for the rate of the
/// run.
pub(crate) fn measure(config: &Config, rules: &RuleArgs) -> anyhow::Result<Ceiling> {
    binkit::alone(
        config,
        Label::new("closed_circuit", "calls through a closed circuit"),
        ClosedCircuit(rules.build(ManualClock::new())?),
    )
}
