//! Compares the in-memory cache with other implementations.

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use bench::BoxError;
use clap::Parser;
use peers::{Effort, Report, Verdict};
use serde::Serialize;

mod defaults;
mod evicting;
mod hits;
mod rates;
mod reads;
mod simple;
mod sync;

use rates::Rates;

const PEERS: [&str; 3] = ["quick_cache", "moka", "foldhash"];

/// Measures the cache in memory side by side with its peers, and says which bars were met
#[derive(Parser)]
#[command(
    name = "cache_local",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed, 6 a wrong outcome"
)]
struct Args {
    /// Fewer and shorter rounds: for a first look
    #[arg(long)]
    quick: bool,
    /// Duration of each slot in milliseconds; increase it if other processes often use the CPU
    #[arg(long, value_name = "MS", default_value_t = 0)]
    slot_ms: u64,
    /// Only the cases whose name contains this
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Write every round as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// The results.
#[derive(Serialize)]
struct Measured {
    times: Report,
    rates: Vec<Rates>,
}

fn main() -> ExitCode {
    peers::main(run)
}

fn run(args: &Args) -> Result<Verdict, BoxError> {
    let (rounds, slot, warmup, requests) = if args.quick { (5, 8, 4, 1) } else { (9, 30, 12, 4) };
    let millis = Duration::from_millis;
    let effort = Effort {
        rounds,
        slot: millis(slot.max(args.slot_ms)),
        warmup: millis(warmup),
    };
    let wanted = |name: &str| name.contains(&args.only);
    let mut times = Report::begin(&PEERS, effort);
    defaults::cases(effort, &wanted, &mut times.cases)?;
    hits::cases(effort, &wanted, &mut times.cases)?;
    reads::cases(effort, &wanted, &mut times.cases)?;
    simple::cases(effort, &wanted, &mut times.cases)?;
    sync::cases(effort, &wanted, &mut times.cases)?;
    evicting::cases(effort, &wanted, &mut times.cases)?;
    times.end();
    let rates = rates::measure(requests * 1_000_000, &wanted)?;
    let measured = Measured { times, rates };
    if let Some(path) = &args.json {
        let json = serde_json::to_vec_pretty(&measured)?;
        fs::write(path, json).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    bench::print(&measured.times.to_string())?;
    measured
        .rates
        .iter()
        .try_for_each(|rates| bench::print(&rates.to_string()))?;
    Ok(measured
        .times
        .verdict()
        .and(measured.rates.iter().all(Rates::met).into()))
}
