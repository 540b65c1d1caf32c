//! Drives commands, events and read models at 10-million-command scale, and checks every read model against
//! an oracle.

use bench::{ExitStatus, RunArgs, Usage};
use binkit::TextArgs;
use clap::Parser;

mod account;
mod args;
mod ceilings;
mod check;
mod decimal_key;
mod disk;
mod drive;
#[cfg(feature = "kafka")]
mod kafka;
mod order;
#[cfg(feature = "postgres")]
mod postgres;
mod read_models;
mod rebuilds;
mod redis;
mod report;
mod run;
#[cfg(feature = "scylla")]
mod scylla;
mod workload;

use args::ShopArgs;

const EXAMPLES: &str = "\
Examples:
  cqrs                                   10M commands on accounts and orders in memory
  cqrs --accounts 1                      a single account: one long stream of events
  cqrs --rebuild-every 1s                read models are rebuilt while commands continue
  cqrs --read-back 1 --requests 1M       each write is read back from a read model
  cqrs --folder out/shop --requests 1M   events on disk; the next run continues with them
  cqrs --backend redis --requests 1M     events in Redis; also redis-cluster
  cqrs --backend scylla --requests 20k   in ScyllaDB or Cassandra; also scylla-cluster
  cqrs --backend postgres --requests 1M  in PostgreSQL; needs cargo's --features postgres
  cqrs --feed kafka://127.0.0.1:9092     read models fed over Kafka; needs cargo's --features kafka
  cqrs --rate 100k --arrivals poisson    latency at a given load
  cqrs --report out/cqrs.html            a report as one HTML page with plots";

/// Load test event sourcing and CQRS with an event store and read models
#[derive(Debug, Parser)]
#[command(name = "cqrs", version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
#[command(mut_args(bench::in_summary(&["folder", "accounts", "shards", "rate"])))]
pub struct Args {
    #[command(flatten)]
    shop: ShopArgs,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

/// Runs the benchmark that the flags describe.
///
/// # Errors
///
/// Returns an error if the flags do not fit together, if the run cannot be started, or if the report cannot
/// be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    args.check().map_err(Usage)?;
    drive::drive(args)
}
