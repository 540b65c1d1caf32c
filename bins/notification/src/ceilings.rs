//! The *ceiling* of a run: the throughput of the bare server, which the report shows for comparison.

use backends::Scheme;
use binkit::{Ceiling, Target};

/// Measures the server for the callers of `run` with `batch` notifications each. Returns `None` if that fails,
/// since a run can do without.
pub(crate) fn server(target: &Target, run: &bench::Config, batch: usize) -> Option<Ceiling> {
    let mut ceiling = target.ceiling(run, batch).ok()??;
    if target.server().ok()?.scheme() == Scheme::Postgres {
        ceiling.label = ceiling.label.shown_as("bare SELECT, one for each batch");
    }
    Some(ceiling)
}
