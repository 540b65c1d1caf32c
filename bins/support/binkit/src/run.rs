//! Calls the load runner for a binary.

use bench::{Config, ExitStatus, KeyDistribution, Keys, Report, Run, RunArgs, Usage, Workload};

/// All binaries have the version of the workspace.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A finished run: its report, its raw results, and the exit status that it calls for.
pub type Measured = (Report, Run, ExitStatus);

/// Runs `workload` as the benchmark `name`, and returns its report.
/// `complete` is called after the run, to add the flags and facts of the binary to the report.
///
/// # Errors
///
/// Returns an error if the run cannot be started.
pub fn measure(
    name: &str,
    args: &RunArgs,
    config: &Config,
    workload: impl Workload,
    complete: impl FnOnce(&mut Report),
) -> anyhow::Result<Measured> {
    let measured = args.measure(name, VERSION, config, workload, |report| {
        config.progress.announce("collecting the figures for the report");
        complete(report);
        config.progress.end_step();
    });
    measured.map_err(anyhow::Error::from_boxed)
}

/// Creates the keys that the flags describe.
///
/// # Errors
///
/// Returns the errors of [`Keys::new`], as a mistake in the flags.
pub fn keys(count: u64, distribution: KeyDistribution) -> Result<Keys, Usage> {
    Keys::new(count, distribution).map_err(|error| Usage(error.to_string()))
}
