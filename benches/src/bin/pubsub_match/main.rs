//! Compares the matching of topics with patterns with nats-server.
//!
//! Both start from the text of a topic.

use std::{fs, path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

use bench::BoxError;
use clap::Parser;
use peers::{Broken, CaseReport, Effort, Report, Role, SubjectReport, Verdict};
use pubsub::{__private::Routes, Pattern};

mod measure;
mod sets;
mod sublist;

use measure::{Turn, turn};
use sets::Set;
use sublist::Sublist;

/// The maximum time relative to nats-server: a third.
const BAR: f64 = 0.33;
/// The maximum time of a match with two threads, relative to one thread. The throughput is then at least 1.7 times as high.
const BAR_OF_TWO: f64 = 1.17;

/// Measures the matching of topics side by side with nats-server's Sublist, and says which bars were met
///
/// The Sublist runs without its cache in a Go program, which is built first. Both are measured in nanoseconds of CPU time.
#[derive(Parser)]
#[command(
    name = "pubsub_match",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed, 6 different matches"
)]
struct Args {
    /// Number of rounds; the median counts
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Duration of a measurement in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 40, value_parser = clap::value_parser!(u64).range(1..))]
    slot_ms: u64,
    /// Only the sets whose name contains this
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
    let slot = Duration::from_millis(args.slot_ms);
    let effort = Effort {
        rounds: args.rounds as usize,
        slot,
        warmup: Duration::ZERO,
    };
    let program = sublist::build()?;
    let mut report = Report::begin(&[], effort);
    report
        .peers
        .push(("nats-server".to_owned(), sublist::version().to_owned()));
    for set in Set::all().filter(|set| set.name.contains(&args.only)) {
        let theirs = Sublist::start(&program, &set)?;
        report.cases.extend(compare(&set, theirs, effort)?);
    }
    report.end();
    if let Some(path) = &args.json {
        let json = serde_json::to_vec_pretty(&report)?;
        fs::write(path, json).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    bench::print(&report.to_string())?;
    Ok(report.verdict())
}

fn compare(set: &Set, mut theirs: Sublist, effort: Effort) -> Result<[CaseReport; 3], BoxError> {
    let routes = Routes::new();
    for (number, pattern) in set.patterns.iter().enumerate() {
        routes.insert(&Pattern::parse(pattern)?, Arc::new(number));
    }
    let (ours, found) = (measure::count(&routes, set)?, theirs.count()?);
    if ours != found {
        let why = format!("{}: {ours} matches, where nats-server finds {found}", set.name);
        return Err(Broken(why).into());
    }
    let mut nanos = [const { Vec::new() }; 5];
    for round in 0..effort.rounds {
        for index in 0..nanos.len() {
            // Each round begins with another subject.
            let index = (round + index) % nanos.len();
            nanos[index].push(match index {
                0 => turn(&routes, set, Turn::Match, 1, effort.slot)?,
                1 => turn(&routes, set, Turn::ParseAndMatch, 1, effort.slot)?,
                2 => turn(&routes, set, Turn::Match, 2, effort.slot)?,
                threads => theirs.turn(threads - 2, effort.slot)?,
            });
        }
    }
    let [one, parsed, two, their_one, their_two] = nanos;
    let subject = |name: &str, role, nanos: &Vec<f64>| SubjectReport {
        name: name.to_owned(),
        role,
        nanos: nanos.clone(),
    };
    let case = |what: &str, bar, subjects| CaseReport {
        name: format!("{}{what}", set.name),
        bar,
        subjects,
    };
    let sublist = |role| subject("Sublist", role, &their_one);
    Ok([
        case(
            "",
            Some(BAR),
            vec![subject("ours", Role::Ours, &one), sublist(Role::Rival)],
        ),
        case(
            ", from text",
            None,
            vec![subject("ours", Role::Ours, &parsed), sublist(Role::Rival)],
        ),
        case(
            ", two threads",
            Some(BAR_OF_TWO),
            vec![
                subject("ours", Role::Ours, &two),
                subject("ours, one thread", Role::Rival, &one),
                subject("Sublist", Role::Other, &their_two),
            ],
        ),
    ])
}
