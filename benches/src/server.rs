//! Helpers for measurements on a server.

use std::{
    process::{Command, ExitCode},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use bench::BoxError;
use clap::Parser;
use clock::{Clock, PreciseClock};

/// The seed of the next run of redis-benchmark. Its default, the time XOR the process id, is often that of the
/// run before. The run then repeats the same writes, which change nothing and are several times as fast.
static NEXT_SEED: AtomicU32 = AtomicU32::new(1);

/// Calls [`main`](crate::main) with a runtime whose single thread serves the connections.
pub fn main<A: Parser>(measure: impl AsyncFnOnce(&A) -> Result<bool, BoxError>) -> ExitCode {
    crate::main(|args| {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        runtime.block_on(measure(args))
    })
}

/// Runs `depth` tasks with `each` sequential requests per task. Each request gets its number among all
/// requests.
///
/// # Errors
///
/// The error of the first request that failed.
pub async fn in_flight<R, E>(
    depth: u64,
    each: u64,
    request: impl Fn(u64) -> R + Send + Sync + 'static,
) -> Result<(), BoxError>
where
    R: Future<Output = Result<(), E>> + Send,
    E: Into<BoxError> + Send + 'static,
{
    let request = Arc::new(request);
    let tasks: Vec<_> = (0..depth)
        .map(|task| {
            let request = Arc::clone(&request);
            tokio::spawn(async move {
                for index in 0..each {
                    request(task * each + index).await?;
                }
                Ok::<(), E>(())
            })
        })
        .collect();
    for task in tasks {
        task.await?.map_err(Into::into)?;
    }
    Ok(())
}

/// Runs `work`, and returns the number of requests per second.
///
/// # Errors
///
/// The error of `work`.
pub async fn timed(requests: u64, work: impl Future<Output = Result<(), BoxError>>) -> Result<f64, BoxError> {
    let clock = PreciseClock::new();
    let start = clock.now();
    work.await?;
    Ok(requests as f64 / clock.now().since(start).as_secs_f64())
}

/// Measures two subjects, which return their rates and take turns in going first, and prints their [`row`].
///
/// # Errors
///
/// The first error of a subject, or if the output cannot be written.
pub async fn compare(
    what: &str,
    rounds: u32,
    bar: impl Into<Option<f64>>,
    ours: impl AsyncFn() -> Result<f64, BoxError>,
    theirs: impl AsyncFn() -> Result<f64, BoxError>,
) -> Result<bool, BoxError> {
    let (mut our_rates, mut their_rates) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        for is_ours in [round % 2 == 0, round % 2 != 0] {
            if is_ours {
                our_rates.push(ours().await?);
            } else {
                their_rates.push(theirs().await?);
            }
        }
    }
    row(what, &our_rates, &their_rates, bar)
}

/// Prints the rates of both subjects and their ratio, calculated for each round. Returns whether the ratio
/// reaches the target `bar`, if there is one.
///
/// # Errors
///
/// If the output cannot be written.
pub fn row(what: &str, ours: &[f64], theirs: &[f64], bar: impl Into<Option<f64>>) -> Result<bool, BoxError> {
    let mut ratios: Vec<f64> = ours
        .iter()
        .zip(theirs)
        .map(|(ours, theirs)| ours / theirs)
        .collect();
    ratios.sort_by(f64::total_cmp);
    let (low, middle, high) = (ratios[0], ratios[ratios.len() / 2], ratios[ratios.len() - 1]);
    let bar = bar.into();
    let met = bar.is_none_or(|bar| middle >= bar);
    let bar = bar.map_or_else(|| "no bar".to_owned(), |bar| format!("bar {bar}"));
    bench::print(&format!(
        "{} {what:<36} {:>8.1} k/s  {:>8.1} k/s  ratio {middle:.2} ({low:.2} to {high:.2}), {bar}\n",
        if met { "met   " } else { "MISSED" },
        median(ours.to_vec()) / 1e3,
        median(theirs.to_vec()) / 1e3,
    ))?;
    Ok(met)
}

/// The median.
#[must_use]
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Runs `redis-benchmark` with `command` on one connection, with `depth` requests in flight. `__rand_int__`
/// in the command is replaced by a random number below `keys`. Returns the requests per second, and the CPU
/// time of the tool in seconds.
///
/// # Errors
///
/// If the tool is not installed, or its output has no rate.
pub fn redis_benchmark(
    url: &str,
    requests: u64,
    depth: u64,
    keys: u64,
    command: &[&str],
) -> Result<(f64, f64), BoxError> {
    let address = url.trim_start_matches("redis://");
    let (host, port) = address
        .rsplit_once(':')
        .ok_or("--url is redis://HOST:PORT here")?;
    let mut bash = Command::new("bash");
    bash.args([
        "-c",
        "TIMEFORMAT='%U %S'; time \"$@\"",
        "bash",
        "redis-benchmark",
        "-h",
        host,
        "-p",
        port,
    ]);
    bash.args([
        "-c",
        "1",
        "-P",
        &depth.to_string(),
        "-n",
        &requests.to_string(),
        "-r",
        &keys.to_string(),
        "--seed",
        &NEXT_SEED.fetch_add(1, Ordering::Relaxed).to_string(),
    ]);
    let output = bash.arg("--csv").args(command).output()?;
    let (stdout, stderr) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    let failed = || format!("redis-benchmark: {} {}", stdout.trim(), stderr.trim());
    // "EVALSHA ...","123456.78",...
    let row = stdout.lines().last().ok_or_else(failed)?;
    let per_second = row
        .split("\",\"")
        .nth(1)
        .and_then(|rate| rate.parse().ok())
        .ok_or_else(failed)?;
    let seconds: Option<Vec<f64>> = stderr
        .lines()
        .last()
        .map(|line| line.split(' ').filter_map(|field| field.parse().ok()).collect());
    let used = seconds
        .filter(|seconds| seconds.len() == 2)
        .ok_or_else(failed)?
        .iter()
        .sum();
    Ok((per_second, used))
}
