//! Events and streams in PostgreSQL, side by side with what a service would write by hand.
//!
//! Each subject has its turn in every round, so that whatever else the machine does hits all alike. Only ratios are claimed.

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use backends::{Config, Postgres, tokio_postgres_0_7::column};
use bench::ExitStatus;
use clap::Parser;
use postgres_peers::{Error, compare, execute};

mod appends;
mod jobs;
mod latency;
mod sizes;

/// Measures the event store against bare inserts, a stream against queues of jobs, the latency of an idle stream, and how large its tables get
#[derive(Parser)]
#[command(
    name = "postgres",
    after_help = "Exit codes: 0 all bars were met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// A server with at least 150 connections, on which the program may create tables
    #[arg(long, default_value = "postgres://127.0.0.1")]
    url: String,
    /// The file pgmq.sql of the pgmq repository, to measure that queue, too
    #[arg(long, value_name = "FILE")]
    pgmq: Option<PathBuf>,
    /// Rounds in which each subject has its turn
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Length of a turn in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 2_000)]
    slot: u64,
    /// Records that pass through a stream, in millions, to see how large its tables get; 0 for none
    #[arg(long, value_name = "MILLIONS", default_value_t = 10)]
    records: u64,
}

fn main() -> ExitCode {
    postgres_peers::main(measure)
}

async fn measure(args: &Args) -> Result<ExitStatus, Error> {
    let separator = if args.url.contains('?') { '&' } else { '?' };
    let config = Config::parse(&format!("{}{separator}max_connections=72&schema=peers", args.url))?;
    let postgres = Postgres::connect(&config).await?;
    execute(
        &postgres,
        "DROP SCHEMA IF EXISTS peers CASCADE; CREATE SCHEMA peers",
    )
    .await?;
    let slot = Duration::from_millis(args.slot);
    let mut is_met = true;

    for (tasks, batch) in [(64, 1), (8, 100)] {
        let (mut ours, mut bare) = (Vec::new(), Vec::new());
        for _ in 0..args.rounds {
            ours.push(appends::ours(&postgres, tasks, batch, slot).await?);
            bare.push(appends::bare(&postgres, tasks, batch, slot).await?);
        }
        let what = format!("appends of {batch}, {tasks} at once");
        is_met &= compare(&what, "bare inserts", &ours, &bare, 0.7)?;
    }

    let pgmq = args.pgmq.as_ref().map(fs::read_to_string).transpose()?;
    let (mut ours, mut table, mut theirs) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..args.rounds {
        ours.push(jobs::ours(&postgres, slot).await?);
        table.push(jobs::table(&postgres, slot).await?);
        if let Some(sql) = &pgmq {
            theirs.push(jobs::pgmq(&postgres, sql, slot).await?);
        }
    }
    is_met &= compare("jobs", "a SKIP LOCKED table", &ours, &table, 2.0)?;
    if pgmq.is_some() {
        is_met &= compare("jobs", "pgmq", &ours, &theirs, 2.0)?;
    }

    is_met &= latency::measure(&config, args.rounds).await?;

    if args.records > 0 {
        is_met &= sizes::measure(&postgres, args.records).await?;
    }
    execute(
        &postgres,
        "DROP SCHEMA peers CASCADE; DROP SCHEMA IF EXISTS pgmq CASCADE",
    )
    .await?;
    Ok(if is_met {
        ExitStatus::Ok
    } else {
        ExitStatus::Threshold
    })
}
