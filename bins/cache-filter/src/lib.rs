//! Drives a membership filter in front of the cache at 10-million-request scale, and checks that it denies no
//! existing row.

use bench::{ExitStatus, RunArgs, Usage};
use binkit::{Backend, GivenFlags, TextArgs};
use cachekit::database::Db;
use clap::Parser;
use tracekit::{ExampleArgs, TraceArgs};

mod args;
mod ceilings;
mod check;
mod compare;
mod counters;
mod database;
mod drive;
mod filter;
mod filter_name;
mod hasher;
mod rebuild;
mod replay;
mod report;
mod row;
#[cfg(feature = "scylla")]
mod scylla;
mod servers;
mod size;
mod state;
mod table;
mod trace;
mod workload;

use args::{CacheArgs, FaultArgs, FilterArgs, RowArgs};

/// The name of the command.
const NAME: &str = "cache-filter";

const EXAMPLES: &str = "\
Examples:
  cache-filter                                  10M reads in memory, 9 in 10 of absent rows
  cache-filter --filter none                    the same without a filter
  cache-filter --trace access.log               the database calls that each filter saves on your own requests
  cache-filter --items 10M --capacity 100k --fpr 0.000008
                                                a filter with a false-positive rate of 0.0008 %
  cache-filter --items 31M --capacity 100k --memory 95MB
                                                a filter of 95 MB
  cache-filter --writes 5% --rebuild-every 1s --duration 10s
                                                new rows, and a filter that is rebuilt while it serves
  cache-filter --backend redis --concurrency 64 --requests 1M
                                                cache entries in Redis, the filter in front of it
  cache-filter --compare-filters --items 10M    all kinds of filters on the same keys
  cache-filter --report out/cache-filter.html   a report as one HTML page with plots";

/// Load test a Bloom filter or a similar filter in front of a cache
#[derive(Debug, Parser)]
#[command(name = NAME, version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
#[command(mut_args(bench::in_summary(&["filter", "bits", "items", "compare-filters", "trace"])))]
pub struct Args {
    #[command(flatten)]
    given: GivenFlags,
    /// Where cache entries are stored
    #[arg(long, default_value = "memory", value_parser = Backend::among_or(["memory", "redis", "redis-cluster"], ["kafka", "scylla"]))]
    backend: Backend,
    /// Where rows are stored
    #[arg(long, default_value = "memory")]
    db: Db,
    /// URL of the server for cache entries and for a hosted filter [default: the one that scripts/backends
    /// starts]
    #[arg(long)]
    url: Option<String>,
    /// URL of the database, with its keyspace [default: the one that scripts/backends starts]
    #[arg(long, value_name = "URL")]
    db_url: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    cache: CacheArgs,
    #[command(flatten)]
    rows: RowArgs,
    #[command(flatten)]
    faults: FaultArgs,
    #[command(flatten)]
    trace: TraceArgs,
    #[command(flatten)]
    example: ExampleArgs,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

/// Runs the command that the flags describe.
///
/// # Errors
///
/// Returns an error if the flags do not fit together, if the run cannot be started, or if the report cannot
/// be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    if let Some(status) = args.example.write(args.run.seed)? {
        return Ok(status);
    }
    if args.trace.is_given() {
        return replay::drive(args);
    }

    args.check().map_err(Usage)?;
    if args.filter.compare_filters {
        compare::show(args)
    } else {
        drive::drive(args)
    }
}
