//! Compares the rate limiter with other implementations.
//!
//! governor runs with the fastest of its stores, with its own hash or with ours. The published ratio for integer keys is a
//! median over threads, distributions and outcomes. Without a key, both limiters spend most of their time reading the clock and
//! contending for one cache line.

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use bench::BoxError;
use clap::Parser;
use peers::{Effort, Report, Verdict};

mod algorithms;
mod clocks;
mod direct;
mod keyed;
mod opened;
mod quotas;

use clocks::Clocks;

const PEERS: [&str; 6] = [
    "governor",
    "leaky-bucket",
    "ratelimit",
    "throttlecrab",
    "tower_governor",
    "foldhash",
];

/// Measures the rate limiter side by side with its peers, and says which bars were met
#[derive(Parser)]
#[command(
    name = "rate_limiter",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed, 6 a wrong outcome"
)]
struct Args {
    /// Fewer and shorter rounds: for a first look
    #[arg(long)]
    quick: bool,
    /// Only the cases whose name contains this
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Write every round as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn main() -> ExitCode {
    peers::main(run)
}

fn run(args: &Args) -> Result<Verdict, BoxError> {
    let (rounds, slot, warmup) = if args.quick { (5, 8, 4) } else { (9, 30, 12) };
    let millis = Duration::from_millis;
    let effort = Effort {
        rounds,
        slot: millis(slot),
        warmup: millis(warmup),
    };
    let mut report = Report::begin(&PEERS, effort);
    let clocks = Clocks::start()?;
    let wanted = |name: &str| name.contains(&args.only);
    opened::cases(effort, &wanted, &mut report.cases)?;
    direct::cases(&clocks, effort, &wanted, &mut report.cases)?;
    keyed::cases(&clocks, effort, &wanted, &mut report.cases)?;
    algorithms::cases(effort, &wanted, &mut report.cases)?;
    report.end();
    if let Some(path) = &args.json {
        let json = serde_json::to_vec_pretty(&report)?;
        fs::write(path, json).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    bench::print(&report.to_string())?;
    Ok(report.verdict())
}
