//! The commands, and the flags of `bench`.

use bench::{ExitStatus, KeyDistribution, RunArgs, Usage};
use binkit::{Backend, Compare, Keyspace, LoadTest, Location, Setup, Target, TextArgs, count_in};
use clap::{Parser, Subcommand, ValueEnum};

use crate::{serve, storage::NO_LINKS_ON_KAFKA, transfer};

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

/// What the figures of a run mean, for `bench --help`.
const FIGURES: &str = "\
Figures:
  - Throughput counts links created or followed, and latency lasts until the response.";

/// Run or load test a URL shortener
#[derive(Debug, Parser)]
#[command(name = "url-shortener", version, after_help = format!("{EXAMPLES}\n\n{}", ExitStatus::HELP))]
#[command(arg = Location::backend_flag())]
pub struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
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
    #[command(after_help = FIGURES)]
    Bench(BenchArgs),
}

#[derive(Clone, Debug, clap::Args)]
#[command(mut_arg("backend", Location::help("Where links are stored", Self::BACKENDS)))]
#[command(arg = Location::directory_flag("data", "Store links in this directory, which must be new or empty"))]
#[command(mut_args(bench::in_summary(&["work", "clean-up", "rate"])))]
pub(crate) struct BenchArgs {
    #[command(flatten)]
    pub(crate) location: Location,
    /// What to measure: create makes links, resolve follows them, search finds them by a part of their text;
    /// all does the first two
    #[arg(long, default_value = "all")]
    pub(crate) work: Phases,
    /// Remove the links from the server afterwards [default: they stay]
    #[arg(long)]
    pub(crate) clean_up: bool,
    /// Ask the directory or the server for every link, without a cache in front of it
    #[arg(long)]
    pub(crate) no_cache: bool,
    /// Number of owners
    #[arg(long, value_name = "N", default_value = "1000", value_parser = count_in::<u64>(1..=1_000_000))]
    pub(crate) owners: u64,
    /// Distribution of requests over links: uniform, zipf:EXPONENT or hotspot:FRACTION:SHARE
    #[arg(long, default_value = "uniform")]
    pub(crate) distribution: KeyDistribution,
    /// Search among this many links of one owner; outside of memory, --work resolve --duration follows this
    /// many
    #[arg(long, value_name = "N", default_value = "100k", value_parser = count_in::<u64>(1..=MAX_SEARCHED_LINKS))]
    pub(crate) links: u64,
    /// Follow this many links at once, so that memory accesses overlap
    #[arg(long, value_name = "N", default_value = "1", value_parser = count_in::<usize>(1..=10_000))]
    pub(crate) batch: usize,
    /// Count a click for each request
    #[arg(long)]
    pub(crate) clicks: bool,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Phases {
    Create,
    Resolve,
    Search,
    All,
}

binkit::shown_as_flags!(Phases);

/// The most links whose codes a run records for its checks.
pub(crate) const MAX_LINKS: u64 = 1 << 27;
/// The highest value of `--links`.
const MAX_SEARCHED_LINKS: u64 = 1 << 24;

impl Args {
    /// Checks the flags of the load test without running it.
    ///
    /// # Errors
    ///
    /// One line for the user.
    pub fn check(&self) -> Result<(), Usage> {
        match &self.command {
            Command::Bench(args) => binkit::check(args),
            _ => Ok(()),
        }
    }
}

impl LoadTest for BenchArgs {
    const BACKENDS: &[Backend] = Backend::STORES;
    const NEEDS_REAL_TIME: Option<&str> = Some("a store has no clock of its own");

    fn check(&self) -> Result<(), String> {
        if matches!(self.location.kind(), Backend::Kafka | Backend::KafkaCluster) {
            return Err(format!("--backend: {NO_LINKS_ON_KAFKA}"));
        }

        if self.batch > 1 && self.work != Phases::Resolve {
            return Err("--batch applies to --work resolve only".to_owned());
        }

        if self.run.requests > MAX_LINKS {
            return Err(format!(
                "--requests: at most {MAX_LINKS} links can be checked one by one"
            ));
        }

        if self.work == Phases::All && self.run.output.is_file() {
            return Err("a file holds one report: choose one --work: create, resolve or search".to_owned());
        }

        if self.clicks && matches!(self.work, Phases::Create | Phases::Search) {
            return Err("--clicks applies to --work resolve only".to_owned());
        }

        if let Some(directory) = self.location.directory()
            && crate::storage::has_data(directory)
        {
            return Err(format!(
                "{} has links already; name another directory",
                directory.display()
            ));
        }

        Ok(())
    }

    fn setup(&self) -> Setup {
        let target = Target::builder("url-shortener", &self.location)
            .keyspace(Keyspace::Permanent("short"))
            .threads(bench::cpus());
        Setup::new(target, &self.run, self.text)
            .batch(self.batch)
            .compare(Compare::WithSequence)
    }
}
