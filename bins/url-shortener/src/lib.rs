//! Serves short URLs with web pages and an API, and drives their stores at 10-million scale.

use bench::{ExitStatus, Usage};
use clap::{Parser, Subcommand};

mod ceilings;
mod check;
mod clean_up;
#[cfg(feature = "kafka")]
mod clicks;
mod drive;
mod ledger;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "scylla")]
mod scylla;
mod serve;
mod storage;
mod store_access;
mod transfer;
mod workload;

const EXAMPLES: &str = "\
Examples:
  url-shortener serve                          the service on http://127.0.0.1:8090; links are stored in out/url-shortener
  url-shortener serve --public-url https://example.com/go --listen 0.0.0.0:8090 \\
      --tokens tokens.txt --trust-proxy 10.0.0.7
                                               behind a proxy, below a path; only owners of a token create links
  url-shortener serve --backend redis://10.0.0.7
                                               links in Redis, shared by several services
  url-shortener serve --backend scylla://10.0.0.7/short
                                               links in a keyspace of ScyllaDB or Cassandra
  url-shortener serve --backend postgres://10.0.0.7/shop
                                               links in PostgreSQL
  url-shortener serve --backend redis://10.0.0.7 --clicks kafka://10.0.0.8
                                               the same, with clicks sent over Kafka
  url-shortener import bitly.csv               create the links that another service has exported
  url-shortener import bitly.csv --dry-run     show its columns and its wrong lines, and store nothing
  url-shortener export > links.csv             write all links as a table
  url-shortener reassign --to ann              give the links without an owner to ann
  url-shortener bench                          create 10M links in memory, then follow them 10M times
  url-shortener bench --work resolve --batch 64
                                               follow 64 links at once, so that memory accesses overlap
  url-shortener bench --work resolve --distribution zipf:1 --clicks
                                               some links are more popular, and each click is counted
  url-shortener bench --work resolve --url redis://127.0.0.1 --duration 10s --no-cache --clean-up
                                               each redirect asks Redis; the links are removed afterwards
  url-shortener bench --work search --url redis://127.0.0.1
                                               find links among 100,000 on Redis by a part of their text
  url-shortener bench --data out/bench --requests 100k --concurrency 256
                                               links on disk, which survive kill -9";

/// Run or load test a URL shortener
#[derive(Debug, Parser)]
#[command(name = "url-shortener", version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the service until Ctrl-C
    Serve(serve::Args),
    /// Import links from a CSV export of YOURLS, shlink, kutt, Bitly or this service, or from any CSV file
    /// with a URL column
    Import(transfer::ImportArgs),
    /// Write all links as CSV to standard output
    Export(transfer::ExportArgs),
    /// Transfer one owner's links, or all links without an owner, to another owner
    Reassign(transfer::ReassignArgs),
    /// Create and follow links at full speed, and check every redirect
    Bench(drive::Args),
}

/// Runs the command that the flags describe.
///
/// # Errors
///
/// Returns an error if the flags do not fit together, if the service or the run cannot be started, or if the
/// report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    match &args.command {
        Command::Serve(args) => serve::serve(args),
        Command::Import(args) => transfer::import(args),
        Command::Export(args) => transfer::export(args),
        Command::Reassign(args) => transfer::reassign(args),
        Command::Bench(args) => {
            args.check().map_err(Usage)?;
            drive::drive(args)
        }
    }
}
