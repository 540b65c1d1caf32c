//! The command line flags.
//!
//! Publishers append entries to a stream in bursts. An entry *departs* when a consumer releases it, and all
//! consumers together keep to `--rate`. The *flood* is the extra entries of the first publisher.

use std::{ops::RangeInclusive, time::Duration};

use backends::Scheme;
use bench::{Arrivals, ExitStatus, Output, Report, RunArgs, Shape};
use binkit::{
    Backend, Compare, KAFKA_TIMEOUT, LoadTest, Location, Setup, Target, TextArgs, count_in, positive,
};
use clap::Parser;

use crate::payload;

const EXAMPLES: &str = "\
Examples:
  leaky-bucket                                 100k publishers send bursts; 100k records per second depart
  leaky-bucket --publishers 10M --burst 1 --rate 1M
                                               ten million publishers
  leaky-bucket --rate 20 --publishers 50       a low rate
  leaky-bucket --consumers 4 --kill-consumer   time until the rate is back after a consumer has died
  leaky-bucket --flood 100k                    one publisher sends far more than the others
  leaky-bucket --backend redis                 entries in Redis; also redis-cluster
  leaky-bucket --backend kafka                 entries in Apache Kafka; needs cargo's --features kafka
  leaky-bucket --backend postgres              entries in PostgreSQL; needs cargo's --features postgres";

/// What the figures of a run mean, for `--help`.
const FIGURES: &str = "\
Figures:
  - Throughput counts departures, which --rate limits. The flooding publisher's records leave one
    round trip apart, so use --flood 0 --rate 1M to find the backend's limit.
  - Latency lasts from sending until departure, including the wait in the bucket.
  - The bucket never catches up, so it misses a high rate if it shares a few CPUs with its
    publishers and servers. It also runs below its rate while partitions move, so the run first
    waits a few seconds for them.
  - Long, fast runs time only a sample of the messages, so they may miss the slowest ones.";

const MAX_PUBLISHERS: u64 = 100_000_000;
/// The header of an entry is needed to verify its delivery.
const PAYLOAD_BYTES: RangeInclusive<u64> = payload::HEADER_BYTES as u64..=1 << 20;

/// Load test a traffic shaper that smooths bursts to a constant rate
#[derive(Clone, Debug, Parser)]
#[command(
    name = "leaky-bucket",
    version,
    after_help = format!("{EXAMPLES}\n\n{FIGURES}\n\n{}", ExitStatus::HELP),
)]
#[command(mut_arg("backend", Location::help("Where entries wait", Self::BACKENDS)))]
#[command(mut_args(bench::in_summary(&["publishers", "burst", "rate", "consumers"])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) location: Location,
    /// Number of publishers, each of which sends one burst
    #[arg(long, default_value = "100k", value_name = "N", value_parser = positive)]
    pub(crate) publishers: u64,
    /// Number of entries in all bursts, instead of a number of publishers
    #[arg(short = 'n', long, value_name = "N", value_parser = positive, conflicts_with = "publishers")]
    requests: Option<u64>,
    /// Entries in a burst
    #[arg(long, default_value = "4", value_name = "N", value_parser = count_in::<u64>(1..=1_000_000))]
    pub(crate) burst: u64,
    /// Departures per second over all consumers [default: 100k in memory, else 20k]
    #[arg(long, value_name = "PER_SECOND", value_parser = count_in::<u64>(1..=10_000_000))]
    pub(crate) rate: Option<u64>,
    /// Number of consumers, which share the rate
    #[arg(long, default_value = "2", value_name = "N", value_parser = count_in::<u64>(1..=64))]
    pub(crate) consumers: u64,
    /// Entries that the first publisher sends before its burst [default: as many as there are publishers, up
    /// to 10k]
    #[arg(long, value_name = "N", value_parser = count_in::<u64>(0..=MAX_PUBLISHERS))]
    pub(crate) flood: Option<u64>,
    /// Kill a consumer when half of the entries have departed
    #[arg(long)]
    pub(crate) kill_consumer: bool,
    /// Size of an entry in bytes
    #[arg(long, default_value = "100", value_name = "BYTES", value_parser = count_in::<u64>(PAYLOAD_BYTES))]
    pub(crate) payload: u64,
    /// Publishers that send at the same time [default: 1 in memory, 64 on Redis and PostgreSQL, else 1024]
    #[arg(short = 'c', long, value_name = "N", value_parser = count_in::<u64>(1..=10_000))]
    pub(crate) concurrency: Option<u64>,
    /// Show no progress
    #[arg(long)]
    pub(crate) quiet: bool,
    #[command(flatten)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

impl LoadTest for Args {
    const BACKENDS: &[Backend] = &[
        Backend::Memory,
        Backend::Redis,
        Backend::RedisCluster,
        Backend::Kafka,
        Backend::KafkaCluster,
        Backend::Postgres,
    ];
    const NEEDS_REAL_TIME: Option<&str> = None;

    fn check(&self) -> Result<(), String> {
        // The number may follow from `--requests`, so the parser cannot check it.
        if self.publishers > MAX_PUBLISHERS {
            return Err(format!("--publishers takes up to {MAX_PUBLISHERS}"));
        }

        if self.kill_consumer && self.consumers < 2 {
            return Err("--kill-consumer needs a second consumer: --consumers 2".to_owned());
        }

        Ok(())
    }

    fn setup(&self) -> Setup {
        let target = Target::builder("leaky-bucket", &self.location).timeout(Scheme::Kafka, KAFKA_TIMEOUT);
        Setup::new(target, &self.run_args(), self.text).compare(Compare::WithRequests(self.burst as usize))
    }
}

impl Args {
    /// A copy of these flags in which `--requests`, if it is given, is converted to a number of publishers.
    pub(crate) fn with_requests_as_publishers(&self) -> Self {
        let mut args = self.clone();
        if let Some(entries) = self.requests {
            args.publishers = entries.div_ceil(self.burst);
        }
        args
    }

    /// Departures a second.
    pub(crate) fn rate(&self) -> u64 {
        let default = match self.location.kind() {
            Backend::Memory => 100_000,
            _ => 20_000,
        };
        self.rate.unwrap_or(default)
    }

    /// Time between two departures, rounded up so that the rate is never exceeded.
    pub(crate) fn interval(&self) -> Duration {
        Duration::from_nanos(1_000_000_000_u64.div_ceil(self.rate()))
    }

    /// The number of entries in the flood.
    pub(crate) fn flood(&self) -> u64 {
        self.flood.unwrap_or(self.publishers.min(10_000))
    }

    /// The settings of the load runner, for which each publisher is an operation.
    fn run_args(&self) -> RunArgs {
        let default = match self.location.kind() {
            Backend::Memory => 1,
            Backend::Redis | Backend::Postgres => 64,
            // Redis Cluster and Kafka. With fewer publishers at once, the nodes of a cluster get small
            // batches, and entries reach Kafka more slowly than `--rate` lets them depart.
            _ => 1_024,
        };
        let concurrency = self.concurrency.unwrap_or(default).min(self.publishers);

        RunArgs {
            requests: self.publishers,
            duration: None,
            concurrency: Some(concurrency as usize),
            warmup: None,
            seed: 1,
            sample_every: 1,
            rate: None,
            arrivals: Arrivals::default(),
            rate_shape: Shape::default(),
            drop_late: false,
            hold_rate: None,
            virtual_time: false,
            fail_on: Vec::new(),
            quiet: self.quiet,
            output: self.output.clone(),
        }
    }

    /// Adds the flags that affect the measurement to the report.
    pub(crate) fn describe(&self, report: &mut Report) {
        report.add_flag("backend", self.location.kind());
        report.add_flag("publishers", self.publishers);
        report.add_flag("payload", self.payload);
        report.add_flag("burst", self.burst);
        report.add_flag("rate", self.rate());
        report.add_flag("consumers", self.consumers);
        report.add_flag("flood", self.flood());
        report.add_condition_switch("kill-consumer", self.kill_consumer);
    }
}
