//! A load test of sagas: orders that fail in every way. It checks that money and stock add up.

use std::path::PathBuf;

use bench::{ExitStatus, RunArgs, Usage};
use binkit::{Backend, TextArgs};
use clap::Parser;

mod args;
mod audit;
mod catalog;
mod ceilings;
mod check;
mod coordinator;
mod drive;
mod operator_commands;
mod order;
mod report;
mod server;
mod shop;
mod state;
mod timeline;
mod workload;

use args::{FaultArgs, ShopArgs};
use operator_commands::Command;

const EXAMPLES: &str = "\
Examples:
  saga                                     10M orders in memory; some are rejected, some responses are lost
  saga --crash-every 100k                  the coordinator crashes now and then, and another takes over
  saga --folder out/shop --requests 100k --concurrency 256
                                           on disk: stop it with kill -9, then run it again
  saga --stuck 0.1% --requests 100k        some refunds always fail and wait for an operator
  saga --backend redis --crash-every 10k   the saga log in Redis; also redis-cluster, kafka, scylla, postgres
  saga list --folder out/shop --parked     list the sagas that wait for an operator
  saga show order-17 --folder out/shop     show the history of a saga
  saga retry order-17 --folder out/shop    try the parked step again in the next run
  saga resolve order-17 --step charge --why 'sent a cheque' --folder out/shop
                                           mark the step as done by hand
  saga list --backend redis --log orders   the saga log of a service, in Redis
  saga list --backend scylla --url scylla://127.0.0.1/shop --log orders
                                           the same in ScyllaDB or Cassandra
  saga --report out/saga.html              an HTML page with plots and the timeline of a saga";

/// Load test sagas (transactions with compensation), or manage stored sagas
#[derive(Clone, Debug, Parser)]
#[command(name = "saga", version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
#[command(args_conflicts_with_subcommands = true)]
#[command(mut_args(bench::in_summary(&[])))]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Store sagas, balances and stock in this directory; unfinished sagas in it are finished first
    #[arg(long, value_name = "DIRECTORY")]
    folder: Option<PathBuf>,
    /// With --folder, store only a new saga log there, and keep balances and stock in memory, as a run on a
    /// server does
    #[arg(long)]
    shop_in_memory: bool,
    /// Where the saga log is stored during the run; balances and stock are in memory
    #[arg(long, default_value = "memory", value_enum)]
    backend: Backend,
    /// URL of the server; without a keyspace, the run creates one [default: the one that scripts/backends
    /// starts]
    #[arg(long)]
    url: Option<String>,
    #[command(flatten)]
    shop: ShopArgs,
    #[command(flatten)]
    faults: FaultArgs,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

/// Runs the load test, or the command of an operator, that the flags describe.
///
/// # Errors
///
/// If the flags contradict each other, the directory cannot be used, or the report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    if let Some(command) = &args.command {
        return operator_commands::run(command);
    }
    args.check().map_err(Usage)?;
    drive::drive(args)
}
