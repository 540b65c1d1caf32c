//! Measures how the cost of the patterns in memory grows with the number of items that they hold.
//!
//! Each size runs in a process of its own, so that no memory of another one is used again.

use std::{env, process::Command, process::ExitCode};

use bench::ExitStatus;
use clap::Parser;

mod cases;
mod cost;
mod waiting;

use cases::{CASES, Case};
use cost::Cost;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Measures the CPU time and the memory of each item at two sizes, of which one is ten times the other
#[derive(Parser)]
#[command(
    name = "growth",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a cost has grown faster than the number of items"
)]
struct Args {
    /// Runs of each size; the median counts
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Only the rows that contain this text
    #[arg(long, default_value = "")]
    only: String,
    /// Measures one row at one size, and prints the nanoseconds and bytes of an item
    #[arg(long, hide = true)]
    items: Option<u64>,
}

const FACTOR: u64 = 10;
/// What ten times the items may add to the time of each. Their memory no longer fits in the caches of the
/// CPU, which costs up to 5 times as much; a cost that grows with the number of items would be 10 times as
/// high.
const MOST_TIME: f64 = 6.0;
/// The max factor by which the memory of an item may grow. A table that doubles has between 1 and 2 times the
/// capacity that it needs.
const MOST_BYTES: f64 = 2.0;

fn main() -> ExitCode {
    bench::main(run)
}

fn run(args: &Args) -> Result<ExitStatus, Error> {
    let chosen = CASES.iter().filter(|case| case.name.contains(&args.only));
    if let Some(items) = args.items {
        for case in chosen {
            let Cost { nanos, bytes } = (case.measure)(items)?;
            bench::print(&format!("{nanos} {bytes}\n"))?;
        }
        return Ok(ExitStatus::Ok);
    }
    bench::print(
        "| what | items | ns each | bytes each | ten times the items: ns each | bytes each | |\n|---|---|---|---|---|---|---|\n",
    )?;
    let mut status = ExitStatus::Ok;
    for case in chosen {
        let (few, many) = (
            median(case, case.items, args.rounds)?,
            median(case, case.items * FACTOR, args.rounds)?,
        );
        // Below a hundred bytes, the pages of the process itself count.
        let has_met =
            many.nanos <= few.nanos * MOST_TIME && many.bytes <= (few.bytes * MOST_BYTES).max(100.0);
        if !has_met {
            status = ExitStatus::Threshold;
        }
        bench::print(&format!(
            "| {} | {} | {:.0} | {:.0} | {:.0} | {:.0} | {} |\n",
            case.name,
            case.items,
            few.nanos,
            few.bytes,
            many.nanos,
            many.bytes,
            if has_met { "met" } else { "MISSED" }
        ))?;
    }
    Ok(status)
}

/// Measures in processes of their own.
fn median(case: &Case, items: u64, rounds: u16) -> Result<Cost, Error> {
    let (mut nanos, mut bytes) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let items = items.to_string();
        let done = Command::new(env::current_exe()?)
            .args(["--only", case.name, "--items", &items])
            .output()?;
        let text = String::from_utf8(done.stdout)?;
        let figures = text
            .split_whitespace()
            .map(str::parse)
            .collect::<Result<Vec<f64>, _>>()?;
        let [time, memory] = figures[..] else {
            return Err(format!("{}: {}", case.name, String::from_utf8_lossy(&done.stderr)).into());
        };
        nanos.push(time);
        bytes.push(memory);
    }
    let middle = |mut values: Vec<f64>| {
        values.sort_unstable_by(f64::total_cmp);
        values[values.len() / 2]
    };
    Ok(Cost {
        nanos: middle(nanos),
        bytes: middle(bytes),
    })
}
