//! Times the interfaces of the services that their load tests leave out, each beside a baseline.
//!
//! It runs the command `patterns` as users do. The baselines are `sqlite3`, `grep`, or the same service with easier work.

#![expect(clippy::disallowed_methods, reason = "measures real time")]

use std::{path::PathBuf, process::ExitCode};

use bench::{__private::format, BoxError};
use clap::Parser;
use peers::server::row;

mod command;
mod files;
mod requests;

use command::Patterns;

/// Times imports, exports, searches and new recipients of the services. Needs sqlite3 and grep
#[derive(Parser)]
#[command(
    name = "services",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// A release build of the command patterns
    #[arg(long, value_name = "PATH")]
    command: PathBuf,
    /// A Redis for the cases that need one, like `redis://127.0.0.1`. The data stays there
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// A PostgreSQL for the cases that need one, as a URL without a query. The data stays there, in new schemas
    #[arg(long, value_name = "URL")]
    postgres: Option<String>,
    /// Links in a directory; a server gets a tenth of them
    #[arg(long, default_value = "200k", value_parser = format::parse_count)]
    links: u64,
    /// Interleaved rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

fn main() -> ExitCode {
    peers::main(run)
}

fn run(args: &Args) -> Result<bool, BoxError> {
    let patterns = Patterns::new(&args.command)?;
    let directory = files::load_directory(&patterns, args.links)?;

    let mut met = files::import(args, &patterns)?;
    met &= files::export(args, &patterns, &directory)?;
    met &= requests::redirects_beside_searches(args, &patterns, &directory)?;
    met &= requests::search_of_a_board(args, &patterns)?;
    met &= requests::new_recipients(args, &patterns, "a directory", &patterns.new_name())?;

    if let Some(url) = &args.redis {
        met &= files::own_export_to_redis(args, &patterns, url)?;
        met &= requests::new_recipients(args, &patterns, "Redis", url)?;
    }
    if let Some(url) = &args.postgres {
        met &= files::import_to_new_tables(args, &patterns, url)?;
        met &= requests::new_recipients(args, &patterns, "PostgreSQL", url)?;
    }
    Ok(met)
}

/// Measures two rates in turns, and prints their row. Returns whether the first is at least `bar` times the second.
fn compare(
    args: &Args,
    what: &str,
    bar: f64,
    ours: impl Fn() -> Result<f64, BoxError>,
    baseline: impl Fn() -> Result<f64, BoxError>,
) -> Result<bool, BoxError> {
    let (mut our_rates, mut baseline_rates) = (Vec::new(), Vec::new());
    for _ in 0..args.rounds {
        baseline_rates.push(baseline()?);
        our_rates.push(ours()?);
    }
    row(what, &our_rates, &baseline_rates, bar)
}
