//! The flags, and the rules for their combinations.

use std::time::Duration;

use backends::Scheme;
use bench::{
    __private::format::{parse_duration, parse_share, percentage, seconds},
    ExitStatus, Report, Rng, RunArgs,
};
use binkit::{Backend, KAFKA_TIMEOUT, LoadTest, Location, Setup, Target, TextArgs, count_in};
use clap::Parser;

use crate::{ledger::Plan, operator_commands::Command};

const HELP: &str = "\
Examples:
  jobs                          100k jobs in memory; some are delayed or ordered, and some fail once
  jobs --backend redis          the jobs in Redis; also disk, redis-cluster, kafka, postgres
  jobs --workers 3 --slots 2 --work 100ms --long 2% --long-work 5s --rate 12 --duration 30s
                                how long jobs wait beside long ones, with 40 % of the slots busy
  jobs --tenants 10 --work 5ms --details
                                how long other tenants wait beside the backlog of one
  jobs --backend redis://127.0.0.1 list shop.remind --state dead
  jobs --backend redis://127.0.0.1 retry shop.remind --all

Figures:
  - Throughput counts jobs that have succeeded. The workers that it names are the producers.
  - Latency lasts from when a job is due until it first starts. Without --rate, the backlog fills
    up, and latency mostly shows its length. --details also has it by tenant and by priority.";

/// Load test background jobs, or manage stored jobs
#[derive(Clone, Debug, Parser)]
#[command(name = "jobs", version, after_help = format!("{HELP}\n\n{}", ExitStatus::HELP))]
#[command(args_conflicts_with_subcommands = true, mut_arg("url", |url| url.global(true)))]
#[command(mut_arg("requests", |arg| arg.default_value("100k")))]
#[command(mut_arg("backend", Location::help("Where the jobs are stored", Self::BACKENDS)))]
#[command(mut_args(bench::in_summary(&["workers", "slots", "rate"])))]
pub struct Args {
    #[command(flatten)]
    location: Location,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// Number of workers that run jobs (-c counts the producers)
    #[arg(long, default_value = "4", value_name = "N", value_parser = count_in::<usize>(1..=1_000))]
    pub(crate) workers: usize,
    /// Number of jobs that a worker runs at once
    #[arg(long, default_value = "16", value_name = "N", value_parser = count_in::<usize>(1..=10_000))]
    pub(crate) slots: usize,
    /// Stop pushing while this many jobs are unfinished
    #[arg(long, default_value = "10k", value_name = "N", value_parser = count_in::<u32>(1..=10_000_000))]
    pub(crate) backlog: u32,
    /// How long a job takes
    #[arg(long, default_value = "0s", value_name = "TIME", value_parser = parse_time)]
    pub(crate) work: Duration,
    /// Share of the jobs that take --long-work instead
    #[arg(long, default_value = "0", value_name = "SHARE", value_parser = parse_share)]
    long: f64,
    /// How long those jobs take
    #[arg(long, default_value = "1s", value_name = "TIME", value_parser = parse_time)]
    pub(crate) long_work: Duration,
    /// Share of the jobs that are ordered by a key
    #[arg(long, default_value = "10%", value_name = "SHARE", value_parser = parse_share)]
    ordered: f64,
    /// Number of those keys
    #[arg(long, default_value = "1k", value_name = "N", value_parser = count_in::<usize>(1..=1_000_000))]
    pub(crate) keys: usize,
    /// Share of the jobs without a key that are delayed [default: 10%, but 0 on Kafka]
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    delayed: Option<f64>,
    /// The longest delay; each job gets a random part of it
    #[arg(long, default_value = "100ms", value_name = "TIME", value_parser = parse_time)]
    pub(crate) delay: Duration,
    /// Share the slots fairly among this many tenants, of which the first pushes half of all jobs
    #[arg(long, value_name = "N", value_parser = count_in::<u64>(2..=1_000_000))]
    tenants: Option<u64>,
    /// Give each job a random priority from 1 to N
    #[arg(long, value_name = "N", value_parser = count_in::<u8>(2..=9))]
    priorities: Option<u8>,
    /// Share of the jobs whose first attempt fails; it is retried after about 10 ms
    #[arg(long, default_value = "1%", value_name = "SHARE", value_parser = parse_share)]
    failing: f64,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

impl LoadTest for Args {
    const BACKENDS: &[Backend] = Backend::QUEUES;
    const NEEDS_REAL_TIME: Option<&str> = Some("jobs wait on a real clock");

    fn check(&self) -> Result<(), String> {
        let is_plain = self.delayed() == 0.0 && self.tenants.is_none() && self.priorities.is_none();
        if self.is_on_kafka() && !is_plain {
            return Err("--delayed, --tenants and --priorities do not go with Kafka".to_owned());
        }
        Ok(())
    }

    fn setup(&self) -> Setup {
        let target = Target::builder("jobs", &self.location)
            .threads(bench::cpus().min(self.workers))
            .timeout(Scheme::Kafka, KAFKA_TIMEOUT);
        Setup::new(target, &self.run, self.text)
    }
}

impl Args {
    pub(crate) fn is_on_kafka(&self) -> bool {
        matches!(self.location.kind(), Backend::Kafka | Backend::KafkaCluster)
    }

    fn delayed(&self) -> f64 {
        self.delayed.unwrap_or(if self.is_on_kafka() { 0.0 } else { 0.1 })
    }

    /// Draws a random job.
    pub(crate) fn draw(&self, rng: &mut Rng) -> Plan {
        let is_long = rng.unit() < self.long;
        let key = (rng.unit() < self.ordered).then(|| rng.below(self.keys as u64) as usize);
        // A delay would change the order of a key, by times that only the server knows.
        let is_delayed = key.is_none() && rng.unit() < self.delayed();
        let tenant = |count| rng.below(2) * (1 + rng.below(count - 1));

        Plan {
            work: if is_long { self.long_work } else { self.work },
            key,
            tenant: self.tenants.map(tenant),
            delay: is_delayed.then(|| self.delay.mul_f64(rng.unit())),
            priority: self.priorities.map(|count| 1 + rng.below(count.into()) as u8),
            fails: rng.unit() < self.failing,
        }
    }

    /// Adds the flags that decide what is measured to the report.
    pub(crate) fn describe(&self, report: &mut Report) {
        report.add_flag("backend", self.location.kind());
        report.add_flag("workers", self.workers);
        report.add_flag("slots", self.slots);
        report.add_flag("backlog", self.backlog);
        report.add_flag("work", seconds(self.work));
        report.add_flag("long", percentage(self.long));
        report.add_flag("long-work", seconds(self.long_work));
        report.add_flag("ordered", percentage(self.ordered));
        report.add_flag("keys", self.keys);
        report.add_flag("delayed", percentage(self.delayed()));
        report.add_flag("delay", seconds(self.delay));
        report.add_optional_flag("tenants", self.tenants);
        report.add_optional_flag("priorities", self.priorities);
        report.add_flag("failing", percentage(self.failing));
    }
}

/// Parses a time that stays below the five minutes after which a handler times out.
fn parse_time(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        time if time > Duration::from_mins(4) => Err("use at most 240s".to_owned()),
        time => Ok(time),
    }
}
