//! Calls the load runner for a binary.

use bench::{
    Config, ExitStatus, ExtendedReport, KeyDistribution, Keys, Report, Run, RunArgs, Usage, Workload,
};

use crate::{labels, servers};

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
    let (report, run, status) = measure(name, args, config, workload, complete)?;
    args.output
        .write_extended(&report, &run)
        .map_err(anyhow::Error::from_boxed)?;
    Ok(status)
}

/// Runs `workload` as the benchmark `name`, and returns its report, whose entries have their ids.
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
) -> anyhow::Result<(ExtendedReport, Run, ExitStatus)> {
    let measured = args.measure_extended(name, VERSION, config, workload, complete);
    let (report, run, status) = measured.map_err(anyhow::Error::from_boxed)?;

    let mut report = report.with_labels(&labels::of(name));
    if let Some(memory) = servers::total_memory(&report.facts) {
        report.add_measure(memory);
    }

    Ok((report, run, status))
}

/// Creates the keys that the flags describe.
///
/// # Errors
///
/// Returns the errors of [`Keys::new`], as a mistake in the flags.
pub fn keys(count: u64, distribution: KeyDistribution) -> Result<Keys, Usage> {
    Keys::new(count, distribution).map_err(|error| Usage(error.to_string()))
}
