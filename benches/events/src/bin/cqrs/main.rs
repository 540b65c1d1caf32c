//! Compares commands on aggregates in memory with cqrs-es and eventcore.

use std::{
    env,
    process::{Command, ExitCode},
    time::Duration,
};

use bench::ExitStatus;
use clap::Parser;
use event_peers::{Error, Spread};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Runtime;

mod cqrs_es;
mod eventcore;
mod ours;

/// Measures commands on aggregates in memory side by side with cqrs-es and eventcore, and says which bars
/// were met
#[derive(Parser)]
#[command(
    name = "cqrs",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// Number of rounds; the median counts
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Commands in a measurement
    #[arg(long, value_name = "N", default_value = "200k", value_parser = bench::__private::format::parse_count)]
    commands: u64,
    /// Run only this measurement. Each one runs in a separate process, because its data would slow down the
    /// next one
    #[arg(long, hide = true)]
    turn: Option<usize>,
}

/// The workload: each command deposits money on an account, which adds one event.
#[derive(Clone, Debug)]
struct Work {
    /// The accounts, which the commands use in rotation.
    accounts: Vec<String>,
    /// The number of events of each account before the measurement.
    before: usize,
    commands: usize,
}

/// The maximum number of events of a short stream.
const SHORT: usize = 10;
/// The number of events of the long stream.
const LONG: usize = 100_000;

/// Returns the nanoseconds per command.
type Measure = fn(&Runtime, &Work) -> f64;

fn main() -> ExitCode {
    bench::main(measure)
}

fn measure(args: &Args) -> Result<ExitStatus, Error> {
    let commands = args.commands as usize;
    let short = work(commands.div_ceil(SHORT), 0, commands);
    let (long, slowly) = (work(1, LONG, commands), work(1, LONG, 50));
    let subjects: [(&Work, Measure); 6] = [
        (&short, ours::measure),
        (&short, cqrs_es::measure),
        (&short, eventcore::measure),
        (&long, ours::measure),
        (&slowly, cqrs_es::measure),
        (&slowly, eventcore::measure),
    ];
    if let Some(turn) = args.turn {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (work, measure) = subjects.get(turn).ok_or("there is no such turn")?;
        bench::print(&measure(&runtime, work).to_string())?;
        return Ok(ExitStatus::Ok);
    }
    let mut nanos = vec![Vec::new(); subjects.len()];
    for round in 0..args.rounds as usize {
        for turn in 0..subjects.len() {
            let index = (round + turn) % subjects.len();
            let numbers = [("--turn", index as u64), ("--commands", args.commands)];
            let flags = numbers
                .iter()
                .flat_map(|(name, number)| [(*name).to_owned(), number.to_string()]);
            let said = Command::new(env::current_exe()?).args(flags).output()?;
            nanos[index].push(String::from_utf8_lossy(&said.stdout).parse::<f64>()?);
        }
    }
    let mut text = format!(
        "ns of CPU time a command; medians of {} interleaved rounds (lowest to highest)\n\n\
         | streams | ours | beside | | times as long | bar | |\n|---|---|---|---|---|---|---|\n",
        args.rounds
    );
    let mut status = ExitStatus::Ok;
    for (streams, ours, peer, theirs, bar) in [
        ("up to 10 events", 0, "cqrs-es", 1, Some(2.0)),
        ("up to 10 events", 0, "eventcore", 2, Some(5.0)),
        ("one of 100,000 events", 3, "ours on short ones", 0, Some(1.0)),
        ("one of 100,000 events", 3, "cqrs-es", 4, None),
        ("one of 100,000 events", 3, "eventcore", 5, None),
    ] {
        let ratio = Spread::ratio(&nanos[theirs], &nanos[ours]);
        let (bar, verdict) = match bar {
            None => (String::new(), ""),
            Some(bar) if ratio.median >= bar => (format!(">= {bar}"), "met"),
            Some(bar) => {
                status = ExitStatus::Threshold;
                (format!(">= {bar}"), "MISSED")
            }
        };
        let (ours, theirs) = (Spread::of(&nanos[ours]), Spread::of(&nanos[theirs]));
        text += &format!("| {streams} | {ours} | {peer} | {theirs} | {ratio} | {bar} | {verdict} |\n");
    }
    bench::print(&text)?;
    Ok(status)
}

fn work(accounts: usize, before: usize, commands: usize) -> Work {
    Work {
        accounts: (0..accounts).map(|n| n.to_string()).collect(),
        before,
        commands,
    }
}

impl Work {
    /// The accounts that have events before the measurement.
    fn long(&self) -> &[String] {
        if self.before > 0 { &self.accounts } else { &[] }
    }

    /// The accounts, one for each command.
    fn keys(&self) -> impl Iterator<Item = &str> {
        self.accounts
            .iter()
            .map(String::as_str)
            .cycle()
            .take(self.commands)
    }

    /// Runs `commands`, and returns the CPU time per command in nanoseconds.
    fn time(&self, runtime: &Runtime, commands: impl Future<Output = ()>) -> f64 {
        let start = processor_time();
        runtime.block_on(commands);
        (processor_time() - start).as_nanos() as f64 / self.commands as f64
    }
}

/// The CPU time of this process so far.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
