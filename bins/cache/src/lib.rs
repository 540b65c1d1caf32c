//! Drives the cache at 10-million-request scale, and checks for stale entries.

use bench::{ExitStatus, RunArgs, Usage};
use binkit::{GivenFlags, TextArgs};
use cachekit::database::Db;
use clap::Parser;
use tracekit::{ExampleArgs, TraceArgs};

mod args;
mod backend;
mod best_hit_rate;
mod ceilings;
mod check;
mod cluster;
mod database;
mod drive;
mod faults;
#[cfg(feature = "postgres")]
mod postgres;
mod replay;
mod report;
mod row;
#[cfg(feature = "scylla")]
mod scylla;
mod servers;
mod table;
mod version_tracker;
mod workload;

use args::{CacheArgs, FaultArgs, WorkloadArgs};
use backend::{Backend, Level};

const EXAMPLES: &str = "\
Examples:
  cache                                         10M reads and writes in memory, then a search for stale entries
  cache --trace access.log                      the hit rate of your own requests, by size and policy
  cache --no-cache --db-latency 1ms --concurrency 256 --duration 5s
                                                the database alone, for comparison
  cache --capacity 1% --policy lru              a smaller cache with another eviction policy
  cache --protocol delete-after --db-latency 8ms --concurrency 2000 --requests 80k \\
      --rows 4k --distribution uniform --capacity 40k --writes 30%
                                                deleting after a write, as is usual, leaves stale entries
  cache --protocol lease --db-latency 8ms --concurrency 2000 --requests 80k --rows 4k \\
      --distribution uniform --capacity 40k --writes 30%
                                                leases leave none under the same load
  cache --replica-lag 50%:20ms --evict 1000/s   loads from a replica that lags behind
  cache --backend redis --concurrency 64 --requests 1M
                                                entries in Redis
  cache --backend tiered --concurrency 64 --requests 1M
                                                copies in memory in front of Redis
  cache --backend redis --kill-store 2s --duration 10s --concurrency 64
                                                a Redis that is killed every 2 s; the run starts its own
  cache --backend redis-cluster --fail-over 5s --ack replicas:1 --duration 20s \\
      --concurrency 64
                                                failovers in a cluster; the run starts its own
  cache --db postgres --requests 100k --concurrency 64
                                                rows in PostgreSQL; needs cargo's --features postgres
  cache --report out/cache.html                 a report as one HTML page with plots";

/// Load test cache-aside in memory or on Redis, and check for stale entries
#[derive(Debug, Parser)]
#[command(name = "cache", version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
#[command(mut_args(bench::in_summary(&["protocol", "capacity", "policy", "ttl", "rows", "trace"])))]
pub struct Args {
    #[command(flatten)]
    given: GivenFlags,
    /// Where cache entries are stored; tiered: in Redis, with copies in memory
    #[arg(long, default_value = "memory")]
    backend: Backend,
    /// Where rows are stored
    #[arg(long, default_value = "memory")]
    db: Db,
    /// URL of the server for cache entries [default: the one that scripts/backends starts]
    #[arg(long)]
    url: Option<String>,
    /// URL of the database, for CQL with its keyspace [default: the one that scripts/backends starts]
    #[arg(long, value_name = "URL")]
    db_url: Option<String>,
    /// Consistency level of loads and writes in the database [default: quorum]
    #[arg(long)]
    consistency: Option<Level>,
    #[command(flatten)]
    cache: CacheArgs,
    #[command(flatten)]
    workload: WorkloadArgs,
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

/// Runs the benchmark that the flags describe.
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
    drive::drive(args)
}
