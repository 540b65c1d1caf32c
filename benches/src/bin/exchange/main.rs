//! Compares the matching of orders with matchcore.

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use bench::BoxError;
use clap::Parser;
use peers::{Broken, CaseReport, Effort, Report, Role, SubjectReport, Verdict};

mod steps;
mod subjects;

use steps::Mix;
use subjects::{Fills, Ours, Theirs};

/// The maximum time relative to matchcore: the target is to be at least 1.5 times as fast.
const BAR: f64 = 0.66;

/// Measures the matching of orders side by side with matchcore, and says which bars were met
///
/// Both get the same orders, which are generated before the measurement, and have to return the same fills. matchcore 0.4 lets a limit order
/// trade beyond its limit if the book cannot fill it at its limit. So the orders never exceed the quantity that is available at their limit.
/// Times are nanoseconds of CPU time.
#[derive(Parser)]
#[command(
    name = "exchange",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed, 6 different fills"
)]
struct Args {
    /// Number of rounds; the median counts
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Orders and cancellations in a round, of which the last three quarters are timed
    #[arg(long, value_name = "N", default_value = "400k", value_parser = bench::__private::format::parse_count)]
    steps: u64,
    /// Only the mixes whose name contains this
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
    let effort = Effort {
        rounds: args.rounds as usize,
        slot: Duration::ZERO,
        warmup: Duration::ZERO,
    };
    let mut report = Report::begin(&["matchcore"], effort);
    for mix in Mix::ALL.iter().filter(|mix| mix.name.contains(&args.only)) {
        let steps = mix.draw(args.steps as usize);
        let (ours, theirs) = (Ours::prepare(&steps), Theirs::prepare(&steps));
        let (found, expected) = (ours.run().1, theirs.run().1);
        if found != expected {
            let why = format!("{}: {found:?}, where matchcore has {expected:?}", mix.name);
            return Err(Broken(why).into());
        }
        let mut nanos = [Vec::new(), Vec::new()];
        for round in 0..effort.rounds {
            for turn in 0..2 {
                let index = (round + turn) % 2;
                nanos[index].push(if index == 0 { ours.run().0 } else { theirs.run().0 });
            }
        }
        let [ours, theirs] = nanos;
        let subject = |name: &str, role, nanos| SubjectReport {
            name: name.to_owned(),
            role,
            nanos,
        };
        let subjects = vec![
            subject("ours", Role::Ours, ours),
            subject("matchcore", Role::Rival, theirs),
        ];
        let Fills { count, .. } = found;
        let name = format!(
            "{}, {:.0} % fills",
            mix.name,
            100.0 * count as f64 / steps.len() as f64
        );
        report.cases.push(CaseReport {
            name,
            bar: Some(BAR),
            subjects,
        });
    }
    report.end();
    if let Some(path) = &args.json {
        let json = serde_json::to_vec_pretty(&report)?;
        fs::write(path, json).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    bench::print(&report.to_string())?;
    Ok(report.verdict())
}

/// The steps that are timed.
fn timed(steps: usize) -> std::ops::Range<usize> {
    steps / 4..steps
}
