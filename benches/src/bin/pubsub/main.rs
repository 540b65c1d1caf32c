//! Compares the in-memory bus with a broadcast channel of tokio.
//!
//! There is one topic, and 1,000 patterns that do not match it. Runs of one binary differ by up to a factor of
//! 2.

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use bench::BoxError;
use clap::Parser;
use peers::{CaseReport, Effort, Report, Role, SubjectReport, Verdict};
use serde::Serialize;

mod deliveries;
mod stalls;

use deliveries::Subject;
use stalls::Stalls;

/// The name by which `--only` selects the measurement of [`stalls`].
const STALL_CASE: &str = "a stalled subscriber";

/// Measures the bus in memory side by side with `tokio::sync::broadcast`, and says which bars were met
#[derive(Parser)]
#[command(
    name = "pubsub",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// Fewer and shorter rounds: for a first look
    #[arg(long)]
    quick: bool,
    /// Only the cases whose name contains this text, such as "a task each" or "stalled"
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    only: String,
    /// Write every round as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// The results.
#[derive(Serialize)]
struct Measured {
    deliveries: Report,
    stalls: Vec<Stalls>,
}

fn main() -> ExitCode {
    peers::main(run)
}

fn run(args: &Args) -> Result<Verdict, BoxError> {
    let (rounds, slot) = if args.quick { (3, 30) } else { (9, 150) };
    let effort = Effort {
        rounds,
        slot: Duration::from_millis(slot),
        warmup: Duration::ZERO,
    };
    let mut deliveries = Report::begin(&["tokio"], effort);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .build()?;
    for subscribers in [1, 10, 100] {
        // There is no target for a single subscriber, which is only shown for information.
        let bar = (subscribers > 1).then_some(1.0);

        let name = format!("{subscribers} subscribers, read in place");
        if name.contains(&args.only) {
            let measure = |subject| deliveries::in_place(subject, subscribers, effort.slot);
            deliveries.cases.push(case(name, bar, rounds, measure));
        }

        let name = format!("{subscribers} subscribers, a task each");
        if name.contains(&args.only) {
            let measure = |subject| deliveries::by_tasks(subject, subscribers, effort.slot, &runtime);
            deliveries.cases.push(case(name, bar, rounds, measure));
        }
    }
    deliveries.end();

    let stalls = if STALL_CASE.contains(&args.only) {
        stalls::measure(rounds)?
    } else {
        Vec::new()
    };

    let measured = Measured { deliveries, stalls };
    if let Some(path) = &args.json {
        let json = serde_json::to_vec_pretty(&measured)?;
        fs::write(path, json).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    bench::print(&measured.deliveries.to_string())?;
    if !measured.stalls.is_empty() {
        bench::print("\np99 of a publish in ns beside two subscribers, medians of rounds\n\n")?;
        bench::print("| policy | both read: equal runs | one stands still | |\n|---|---|---|---|\n")?;
        for stalls in &measured.stalls {
            bench::print(&stalls.to_string())?;
        }
    }

    Ok(measured
        .deliveries
        .verdict()
        .and(measured.stalls.iter().all(Stalls::met).into()))
}

/// Measures the CPU time per delivery of each subject, alternating between them.
fn case(name: String, bar: Option<f64>, rounds: usize, measure: impl Fn(Subject) -> f64) -> CaseReport {
    let subjects = [
        (Subject::Ours, "Memory", Role::Ours),
        (Subject::Broadcast, "broadcast of the same messages", Role::Rival),
        (Subject::BroadcastOfNumbers, "broadcast of numbers", Role::Other),
    ];
    let mut nanos = vec![Vec::with_capacity(rounds); subjects.len()];
    for round in 0..rounds {
        for turn in 0..subjects.len() {
            let index = (round + turn) % subjects.len();
            nanos[index].push(measure(subjects[index].0));
        }
    }
    let subjects = subjects.into_iter().zip(nanos);
    let subjects = subjects.map(|((_, name, role), nanos)| SubjectReport {
        name: name.into(),
        role,
        nanos,
    });
    CaseReport {
        name,
        bar,
        subjects: subjects.collect(),
    }
}
