//! The command line flags.
//!
//! A *target* is a simulated service with outages. A *hint* is a request that is stored while its target is
//! down, and delivered later. Targets recognize duplicates with the help of a Bloom filter.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use backends::Scheme;
use bench::{
    __private::format::{parse_duration, seconds},
    ExitStatus, Report, RunArgs,
};
use binkit::{Backend, KAFKA_TIMEOUT, LoadTest, Location, Setup, Target, TextArgs, count_in, servers};
use clap::Parser;
use filters::{MAX_BITS, Plan};

use crate::messages;

const EXAMPLES: &str = "\
Examples:
  hinted-handoff                             100k requests and 3 outages; hints are stored on disk
  hinted-handoff --requests 10M              ten million requests
  hinted-handoff --all-hints --duration 5s   what the backend can do: every request is stored, and then replayed
  hinted-handoff --kill                      the process is killed halfway and continues
  hinted-handoff --rate 50k --duration 10s   latency at a given load, with and without a replay
  hinted-handoff --bits 4 --positions 3      a Bloom filter with many false positives, without any loss
  hinted-handoff --backend redis             hints in Redis; also redis-cluster
  hinted-handoff --backend kafka             hints in Apache Kafka; needs cargo's --features kafka
  hinted-handoff --backend postgres          hints in PostgreSQL; needs cargo's --features postgres";

/// What the figures of a run mean, for `--help`.
const FIGURES: &str = "\
Figures:
  - Throughput counts handled requests, most of which never reach the backend. If the backend
    rejects a hint, the request counts as failed even if a retry succeeds.
  - Latency lasts until the target handles the request, including any outage.
  - With --all-hints, latency lasts until the hint is stored, and throughput excludes the wait for
    the probe that detects recovery.
  - Long, fast runs time only a sample of the messages, so they may miss the slowest ones.";

/// The header of a request is needed to verify its delivery.
const PAYLOAD_BYTES: RangeInclusive<u64> = messages::HEADER_LENGTH as u64..=1 << 20;

/// Load test hinted handoff, which stores requests while a service is down
#[derive(Clone, Debug, Parser)]
#[command(
    name = "hinted-handoff",
    version,
    after_help = format!("{EXAMPLES}\n\n{FIGURES}\n\n{}", ExitStatus::HELP),
    mut_arg("requests", |arg| arg.default_value("100k")),
    mut_arg("concurrency", |arg| arg.help("Requests in flight [default: 64, or 256 with --all-hints]")),
)]
#[command(mut_arg(
    "backend",
    Location::help("Where hints are stored (memory means disk here)", Self::BACKENDS)
))]
#[command(mut_args(bench::in_summary(&["targets", "outages", "outage", "kill", "rate"])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) location: Location,
    /// Number of targets, each with its own hints
    #[arg(long, default_value = "4", value_name = "N", value_parser = count_in::<usize>(1..=1_000))]
    pub(crate) targets: usize,
    /// Number of keys; requests with one key stay in order
    #[arg(long, default_value = "10k", value_name = "N", value_parser = count_in::<usize>(1..=10_000_000))]
    pub(crate) keys: usize,
    /// Number of outages of a target, one after the other, spread over the run
    #[arg(long, default_value = "3", value_name = "N", value_parser = count_in::<u64>(0..=1_000))]
    pub(crate) outages: u64,
    /// Length of an outage
    #[arg(long, default_value = "300ms", value_name = "TIME", value_parser = parse_duration)]
    pub(crate) outage: Duration,
    /// Keep all targets down until the last request, and then replay; the throughput counts hints that were
    /// stored and replayed
    #[arg(long, conflicts_with_all = ["outages", "outage", "kill"])]
    pub(crate) all_hints: bool,
    /// Kill the process with SIGKILL halfway, and resume from the data on disk
    #[arg(long, conflicts_with = "duration")]
    pub(crate) kill: bool,
    /// Bits per request in the Bloom filter that finds duplicates
    #[arg(long, default_value = "10", value_name = "BITS")]
    pub(crate) bits: f64,
    /// Bits of that whole filter, instead of bits per request
    #[arg(long, value_name = "N", value_parser = binkit::positive, conflicts_with = "bits")]
    total_bits: Option<u64>,
    /// Number of hash functions of that filter [default: the best for --bits]
    #[arg(long, value_name = "N")]
    pub(crate) positions: Option<u32>,
    /// Size of a request in bytes
    #[arg(long, default_value = "100", value_name = "BYTES", value_parser = count_in::<usize>(PAYLOAD_BYTES))]
    pub(crate) payload: usize,
    /// Keep hints, and with --kill all state, in this directory [default: a temporary one]
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) state: Option<PathBuf>,
    /// Continues with the state that an earlier process has left in this directory.
    #[arg(long, hide = true)]
    pub(crate) resume: Option<PathBuf>,
    /// With `--resume`, the name under which the streams are on a server.
    #[arg(long, hide = true)]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

impl LoadTest for Args {
    const BACKENDS: &[Backend] = Backend::QUEUES;
    const NEEDS_REAL_TIME: Option<&str> = Some("outages need a real clock");

    fn check(&self) -> Result<(), String> {
        // The plan is discarded. Making it fails for a size that no filter can have.
        self.filter_plan()?;

        if self.state.is_some() && self.location.directory().is_some() {
            return Err("--state does not go with another directory in --backend".to_owned());
        }

        // The second process derives what remains to be sent from what was handled, and a warm-up adds to that.
        if self.run.warmup.is_some() && self.kill {
            return Err("--warmup does not go with --kill".to_owned());
        }

        if self.targets > self.keys {
            return Err("--targets must be no more than --keys".to_owned());
        }

        if self.concurrency() > self.keys {
            return Err(
                "--keys must be at least --concurrency, since each key has one request in flight".to_owned(),
            );
        }

        Ok(())
    }

    fn setup(&self) -> Setup {
        let name = self
            .name
            .clone()
            .unwrap_or_else(|| servers::run_name("hinted-handoff"));
        let target = Target::builder("hinted-handoff", &self.location)
            .name(name)
            .timeout(Scheme::Kafka, KAFKA_TIMEOUT);
        Setup::new(target, &self.run, self.text).workers(self.concurrency())
    }
}

impl Args {
    /// The number of requests in flight: `--concurrency`, or else the default.
    fn concurrency(&self) -> usize {
        /// Every request then waits for the backend, as in the load tests of other stores.
        const FOR_ALL_HINTS: usize = 256;

        let default = if self.all_hints {
            FOR_ALL_HINTS.min(self.keys)
        } else {
            64
        };
        self.run.concurrency.unwrap_or(default)
    }

    /// One request in this many is timed, because that costs as much as a delivery in memory.
    pub(crate) fn sample_every(&self) -> u64 {
        const AT_FULL_SPEED: u64 = 16;

        binkit::timing_interval(&self.run, 1.0, AT_FULL_SPEED)
    }

    /// Whether the number of requests is known beforehand.
    pub(crate) fn has_request_count(&self) -> bool {
        self.run.duration.is_none() && self.run.warmup.is_none()
    }

    /// The size and the number of hash functions of the Bloom filter. A run whose number of requests is
    /// unknown is planned for at least ten million.
    pub(crate) fn filter_plan(&self) -> Result<Plan, String> {
        let requests = if self.has_request_count() {
            self.run.requests
        } else {
            self.run.requests.max(10_000_000)
        };

        let plan = match self.total_bits {
            Some(total_bits) => {
                // A plan has 1 to `MAX_BITS` bits for each request. Beyond that, plan for more or fewer
                // requests.
                let min_requests = total_bits.div_ceil(MAX_BITS as u64);
                let requests = requests.clamp(min_requests, total_bits);
                Plan::for_bits(requests, total_bits as f64 / requests as f64)
            }
            None => Plan::for_bits(requests, self.bits),
        };

        let plan = plan.and_then(|plan| match self.positions {
            Some(positions) => plan.with_positions(positions),
            None => Ok(plan),
        });
        plan.map_err(|error| error.to_string())
    }

    /// Adds the flags that affect the measurement to the report.
    pub(crate) fn describe(&self, report: &mut Report) {
        report.add_flag("backend", self.location.kind());
        report.add_flag("targets", self.targets);
        report.add_flag("keys", self.keys);
        report.add_condition_switch("all-hints", self.all_hints);
        if !self.all_hints {
            report.add_flag("outages", self.outages);
            report.add_flag("outage", seconds(self.outage));
        }
        report.add_flag("bits", self.filter_plan().map_or(self.bits, |plan| plan.bits()));
        report.add_optional_flag("total-bits", self.total_bits);
        report.add_flag("payload", self.payload);
        report.add_condition_switch("kill", self.kill);
    }
}
