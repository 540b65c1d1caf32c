//! The flags, and the rules for their combinations.

use std::time::Duration;

use backends::Scheme;
use bench::{__private::format::seconds, ExitStatus, KeyDistribution, Report, RunArgs};
use binkit::{
    Backend, GivenFlags, Keyspace, LoadTest, Location, Setup, Target, TextArgs, count_in, positive,
};
use clap::Parser;
use cqrs::Checkpoint;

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

/// What the figures of a run mean, for `--help`.
const FIGURES: &str = "\
Figures:
  - Throughput counts commands whose events have reached the read models. Rejected commands count
    too but store nothing, so the report shows their share.
  - Latency lasts until the event is stored.
  - A run of 10M commands on a server needs about 450 MB.
  - Runs with the same --folder wait for each other.";

/// Load test event sourcing and CQRS with an event store and read models
#[derive(Clone, Debug, Parser)]
#[command(name = "cqrs", version, after_help = format!("{EXAMPLES}\n\n{FIGURES}\n\n{}", ExitStatus::HELP))]
#[command(mut_arg("backend", Location::help("Where events are stored", Self::BACKENDS)))]
#[command(arg = Location::directory_flag("folder", "Store events in this directory; a later run continues with them"))]
#[command(mut_args(bench::in_summary(&["folder", "accounts", "shards", "rate"])))]
pub struct Args {
    #[command(flatten)]
    given: GivenFlags,
    #[command(flatten)]
    pub(crate) location: Location,
    #[command(flatten)]
    pub(crate) shop: ShopArgs,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

/// Removing millions of events takes a while.
const POSTGRES_TIMEOUT: Duration = Duration::from_mins(5);
/// Creating a table is slow on a busy server.
const CQL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Shop")]
pub(crate) struct ShopArgs {
    /// Feed the read models over Kafka, at this URL, instead of from the event store
    #[arg(long, value_name = "URL")]
    pub(crate) feed: Option<String>,
    /// Number of accounts, which get six of ten commands; the others go to new orders
    #[arg(long, value_name = "N", default_value = "100k", value_parser = count_in::<u64>(1..=MAX_ACCOUNTS))]
    pub(crate) accounts: u64,
    /// Distribution of commands over accounts: uniform, zipf:EXPONENT or hotspot:FRACTION:SHARE
    #[arg(long, value_name = "DISTRIBUTION", default_value = "uniform")]
    pub(crate) distribution: KeyDistribution,
    /// Number of event logs, in memory and on a server; with one, all events have one order
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(Checkpoint::MAX_SHARDS)))]
    pub(crate) shards: u32,
    /// Rebuild the read models at this interval, while commands continue
    #[arg(long, value_name = "TIME", value_parser = bench::positive_duration)]
    pub(crate) rebuild_every: Option<Duration>,
    /// After every Nth command on an account, read the account from its read model
    #[arg(long, value_name = "N", default_value = "10k", value_parser = positive)]
    pub(crate) read_back: u64,
    /// Fault: let the read model of accounts skip its Nth event. The final check must detect it
    #[arg(long, value_name = "N", value_parser = positive)]
    pub(crate) skip_event: Option<u64>,
}

/// The read model has an array of all accounts, which this bounds.
pub(crate) const MAX_ACCOUNTS: u64 = 100_000_000;

impl LoadTest for Args {
    const BACKENDS: &[Backend] = Backend::STORES;
    const NEEDS_REAL_TIME: Option<&str> = Some("read models follow on a real clock");

    fn check(&self) -> Result<(), String> {
        if self.given.contains("shards") && self.location.kind() == Backend::Disk {
            return Err("--shards does not go with a directory, which has one log".to_owned());
        }
        if self.shop.feed.is_some() {
            Backend::Kafka.require("cqrs", "--feed URL")?;
        }
        Ok(())
    }

    fn setup(&self) -> Setup {
        let target = Target::builder("cqrs", &self.location)
            .exclusive()
            .keyspace(Keyspace::Temporary)
            .timeout(Scheme::Postgres, POSTGRES_TIMEOUT)
            .timeout(Scheme::Scylla, CQL_TIMEOUT)
            // Read models have separate threads, as in a busy service.
            .threads(2);

        let setup = Setup::new(target, &self.run, self.text);
        if self.location.is_memory() {
            setup
        } else {
            setup.workers(1_024)
        }
    }
}

impl Args {
    /// The flags that decide what is measured.
    pub(crate) fn describe(&self, report: &mut Report) {
        let shop = &self.shop;
        report.add_backend("store", self.location.kind());
        if self.location.kind() != Backend::Disk {
            report.add_flag("shards", shop.shards);
        }

        if shop.feed.is_some() {
            report.add_server("feed", "feed", "kafka");
        }

        report.add_flag("accounts", shop.accounts);
        report.add_flag("distribution", shop.distribution);
        report.add_flag("read-back", shop.read_back);
        report.add_optional_flag("rebuild-every", shop.rebuild_every.map(seconds));
        report.add_condition("skip-event", shop.skip_event);
    }
}
