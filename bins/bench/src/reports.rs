//! The subcommands `compare` and `render`, which read JSON reports of load tests, and `calibrate`, which
//! measures the overhead of the load runner.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use bench::{
    __private::{
        compare::{Comparison, in_common_unit},
        format::nanos,
        significance::Criterion,
    },
    Amount, Config, ExitStatus, Pacing, Progress, Report, SCHEMA_VERSION, Usage, calibrate as calibration,
    html,
};
use clock::PreciseClock;

/// Compares pairs of reports, and prints the result. `noise` and `alpha` decide which differences are
/// significant.
pub(crate) fn compare(paths: &[PathBuf], noise: f64, alpha: f64) -> anyhow::Result<ExitStatus> {
    if !paths.len().is_multiple_of(2) {
        bail!(Usage(
            "an odd number of reports; give pairs: A B, or A B A B ...".to_owned()
        ));
    }

    let is_noise_valid = noise >= 0.0 && noise.is_finite();
    let is_alpha_valid = alpha > 0.0 && alpha < 1.0;
    if !is_noise_valid || !is_alpha_valid {
        bail!(Usage(
            "--noise must not be negative, and --alpha must be between 0 and 1".to_owned()
        ));
    }

    let reports = paths
        .iter()
        .map(|path| read(path))
        .collect::<anyhow::Result<Vec<Report>>>()?;
    let (reports, unit) = in_common_unit(reports);

    // The reports alternate between the sides: A B A B ...
    let a: Vec<Report> = reports.iter().step_by(2).cloned().collect();
    let b: Vec<Report> = reports.iter().skip(1).step_by(2).cloned().collect();
    let comparison = Comparison::new(&a, &b, Criterion { alpha, noise });

    bench::print(&format!("counting {unit}\n{}", comparison.show(&a, &b)))?;
    Ok(comparison.status())
}

pub(crate) fn render(json: &Path, page: &Path) -> anyhow::Result<ExitStatus> {
    if bench::is_same_file(json, page) {
        return Err(Usage(format!("the page would overwrite the report {}", json.display())).into());
    }

    let report = read(json)?;
    bench::write_file(page, &html::render(&report)).map_err(anyhow::Error::from_boxed)?;
    Ok(ExitStatus::Ok)
}

fn read(path: &Path) -> anyhow::Result<Report> {
    let name = || path.display().to_string();
    let text = fs::read_to_string(path).with_context(name)?;

    // Some editors begin a file with a byte-order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    let value: serde_json::Value = serde_json::from_str(text).with_context(name)?;
    if value.get("comparisons").is_some() || value["kind"] == "trace" {
        bail!(
            "{}: not a report of one load test; `compare` and --trace write their own page with --report",
            name()
        );
    }

    // The version is checked first, so that a report of another version gets a clear error.
    match value.get("schema").and_then(serde_json::Value::as_u64) {
        Some(version) if version == u64::from(SCHEMA_VERSION) => {}
        Some(version) => {
            bail!(
                "{}: written by another version: schema {version}, not {SCHEMA_VERSION}",
                name()
            )
        }
        None => bail!("{}: not a report", name()),
    }

    serde_json::from_value(value).with_context(|| format!("{}: not a report", name()))
}

pub(crate) fn calibrate() -> anyhow::Result<ExitStatus> {
    let mut text = format!("{:<32}{:>14}{:>14}\n", "", "no operation", "clock reading");
    for (name, concurrency, sample_every) in [
        ("one worker, all timed", 1, 1),
        ("a worker a CPU, all timed", bench::cpus(), 1),
        ("one worker, every 64th timed", 1, 64),
    ] {
        let config = Config {
            pacing: Pacing::Closed,
            amount: Amount::Requests(0),
            warmup: None,
            concurrency,
            seed: 1,
            sample_every,
            digest: false,
            progress: Progress::Quiet,
            clock: PreciseClock::new(),
        };

        let harness = calibration::calibrate(&config).map_err(anyhow::Error::from_boxed)?;
        text += &format!(
            "{name:<32}{:>14}{:>14}\n",
            nanos(harness.noop_ns),
            nanos(harness.clock_ns)
        );
    }

    bench::print(&text)?;
    Ok(ExitStatus::Ok)
}
