//! Calls the load runner for a binary that learns some measures only after the run.

use bench::{Config, Measurement, Report, RunArgs, Workload};

/// Does what [`binkit::measure`] does, and adds the measures that `complete` returns to the report.
///
/// # Errors
///
/// Returns an error if the run cannot be started.
pub fn measure(
    name: &str,
    args: &RunArgs,
    config: &Config,
    workload: impl Workload,
    complete: impl FnOnce(&mut Report) -> Vec<Measurement>,
) -> anyhow::Result<binkit::Measured> {
    let mut measures = Vec::new();
    let (mut report, run, status) = binkit::measure(name, args, config, workload, |report| {
        measures = complete(report);
    })?;

    for measure in measures {
        report.add_measure(measure);
    }
    Ok((report, run, status))
}
