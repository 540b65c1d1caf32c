//! Calls the load runner for a binary.

use bench::{Config, ExitStatus, KeyDistribution, Keys, Report, Run, RunArgs, Usage, Workload};

/// All binaries have the version of the workspace.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs `workload` as the benchmark `name`, and prints and writes its report. See [`RunArgs::drive`].
///
/// # Errors
///
/// Returns an error if the run cannot be started, or if the report cannot be written.
pub fn drive(
    name: &str,
    args: &RunArgs,
    config: &Config,
    workload: impl Workload,
    complete: impl FnOnce(&mut Report),
) -> anyhow::Result<ExitStatus> {
    args.drive(name, VERSION, config, workload, complete)
        .map_err(anyhow::Error::from_boxed)
}

/// Like [`drive`], but returns the report instead of printing and writing it.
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
) -> anyhow::Result<(Report, Run, ExitStatus)> {
    args.measure(name, VERSION, config, workload, complete)
        .map_err(anyhow::Error::from_boxed)
}

/// Creates the keys that the flags describe.
///
/// # Errors
///
/// Returns the errors of [`Keys::new`], as a mistake in the flags.
pub fn keys(count: u64, distribution: KeyDistribution) -> Result<Keys, Usage> {
    Keys::new(count, distribution).map_err(|error| Usage(error.to_string()))
}
