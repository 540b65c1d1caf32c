//! What the comparisons on PostgreSQL share.

use std::process::ExitCode;

use backends::Postgres;
use bench::{__private::format::quantity, ExitStatus};
use clap::Parser;

/// Any error.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The `main` function of a comparison. It runs `measure` with the parsed flags, on a runtime with two threads.
pub fn main<A: Parser>(measure: impl AsyncFnOnce(&A) -> Result<ExitStatus, Error>) -> ExitCode {
    bench::main(|args| {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()?;
        runtime.block_on(measure(args))
    })
}

/// Executes statements without parameters.
pub async fn execute(postgres: &Postgres, sql: &str) -> Result<(), Error> {
    Ok(postgres.connection().await?.batch_execute(sql).await?)
}

/// Prints medians a second and the ratio, round by round, and returns whether it meets the bar.
pub fn compare(what: &str, peer: &str, ours: &[f64], theirs: &[f64], bar: f64) -> Result<bool, Error> {
    let sorted = |mut values: Vec<f64>| {
        values.sort_unstable_by(f64::total_cmp);
        (values[0], values[values.len() / 2], values[values.len() - 1])
    };
    let (low, median, high) = sorted(
        ours.iter()
            .zip(theirs)
            .map(|(ours, theirs)| ours / theirs)
            .collect(),
    );
    let rate = |values: &[f64]| quantity(sorted(values.to_vec()).1);
    bench::print(&format!(
        "{what}: {}/s, {peer} {}/s; ratio {median:.2} ({low:.2} to {high:.2}), at least {bar}\n",
        rate(ours),
        rate(theirs)
    ))?;
    Ok(median >= bar)
}
