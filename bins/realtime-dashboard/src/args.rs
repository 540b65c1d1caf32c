//! The flags of the command. Without a subcommand, they describe a load test of a single board.

use std::{net::SocketAddr, time::Duration};

use backends::Scheme;
use bench::{
    __private::format::{parse_duration, parse_share, seconds},
    ExitStatus, KeyDistribution, Report, RunArgs,
};
use binkit::{
    Backend, Compare, GivenFlags, KAFKA_TIMEOUT, LoadTest, Location, Setup, Target, TextArgs, count_in,
    servers,
};
use clap::{Parser, Subcommand};

use crate::{bench_service::BenchArgs, serve::ServeArgs};

const EXAMPLES: &str = "\
Examples:
  realtime-dashboard serve                    a leaderboard service on http://127.0.0.1:8090; its data is in
                                              out/realtime-dashboard
  realtime-dashboard bench --duration 20s     report points to this service at full speed
  realtime-dashboard --serve 127.0.0.1:8090   the live page of a load run, until Ctrl-C
  realtime-dashboard --duration 20s           2M participants in memory, at full speed
  realtime-dashboard --backend redis --duration 20s --concurrency 4
                                              the leaderboard in Redis
  realtime-dashboard --backend redis-cluster --duration 20s --concurrency 8
                                              spread over a cluster
  realtime-dashboard --backend kafka --duration 20s
                                              updates over Apache Kafka; needs cargo's --features kafka
  realtime-dashboard --rate 100k --duration 20s --pages 100 --stall-page
                                              time until an update reaches a hundred open pages

Times:
  to open page  from the previous read of the board until a page has the next one, so no update took longer;
                on Kafka, updates are on their way to the board before that";

/// What the figures of a run mean, for `--help`.
const FIGURES: &str = "\
Figures:
  - Throughput counts updates applied to the board. Latency lasts until the update is applied, which
    on Kafka is after the acknowledgement.
  - The load test pauses updates for up to half of the time, to compare each board with a recount.";

/// Run or load test a real-time leaderboard
#[derive(Debug, Parser)]
#[command(
    name = "realtime-dashboard",
    version,
    args_conflicts_with_subcommands = true,
    after_help = format!("{EXAMPLES}\n\n{FIGURES}\n\n{}", ExitStatus::HELP),
)]
#[command(mut_arg("backend", Location::help("Where the leaderboard is stored", Self::BACKENDS)))]
#[command(mut_args(bench::in_summary(&["participants", "k"])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) location: Location,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// Number of participants
    #[arg(long, default_value = "2M", value_name = "N", value_parser = count_in::<u32>(1..=100_000_000))]
    pub(crate) participants: u32,
    /// Number of leaders to show
    #[arg(long, default_value = "20", value_name = "K", value_parser = count_in::<usize>(1..=1_000))]
    pub(crate) k: usize,
    /// Score updates per operation; --requests is rounded up to whole operations [default: 1 in memory or
    /// with --rate, else 512]
    #[arg(long, value_name = "N", value_parser = count_in::<usize>(1..=8_192))]
    pub(crate) batch: Option<usize>,
    /// Share of the operations that read the rank of a participant
    #[arg(long, default_value = "1%", value_name = "SHARE", value_parser = parse_share)]
    pub(crate) reads: f64,
    /// Distribution of updates over participants: uniform, zipf:EXPONENT or hotspot:FRACTION:SHARE
    #[arg(long, default_value = "uniform")]
    pub(crate) distribution: KeyDistribution,
    /// Interval at which the leaders are shown, at least 50 ms
    #[arg(long, default_value = "50ms", value_name = "TIME", value_parser = parse_interval)]
    pub(crate) every: Duration,
    /// Serve the live page at this address, until Ctrl-C, or until --duration or --requests is reached
    #[arg(long, value_name = "ADDRESS", value_parser = servicekit::http::parse_address)]
    pub(crate) serve: Option<SocketAddr>,
    /// Open this many pages, and measure how long updates take to reach them
    #[arg(long, default_value = "0", value_name = "N", value_parser = count_in::<usize>(0..=10_000))]
    pub(crate) pages: usize,
    /// Open one more page that reads nothing
    #[arg(long)]
    pub(crate) stall_page: bool,
    // This field must come before `run`, because parsing that removes `--requests` from clap's matches.
    #[command(flatten)]
    given: GivenFlags,
    /// How to run.
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run the leaderboard service until Ctrl-C
    Serve(ServeArgs),
    /// Send points to a running service at full speed, and check that each is counted once
    Bench(Box<BenchArgs>),
}

/// The default of `--batch` on a server.
const SERVER_BATCH: usize = 512;
/// 30 days, which stands for a run that only Ctrl-C ends.
const UNTIL_INTERRUPTED: Duration = Duration::from_hours(30 * 24);

impl LoadTest for Args {
    const BACKENDS: &[Backend] = Backend::MESSAGING;
    const NEEDS_REAL_TIME: Option<&str> = Some("the board is sampled on a real clock");

    fn setup(&self) -> Setup {
        let target = Target::builder("realtime-dashboard", &self.location)
            .name(servers::run_name("dashboard"))
            .timeout(Scheme::Kafka, KAFKA_TIMEOUT);

        let setup = Setup::new(target, &self.run_args(), self.text);
        let batch = Some(self.batch());
        match self.location.kind() {
            Backend::Memory => setup.batch(self.batch()),
            // On a bus, a whole batch of scores is one message.
            Backend::Kafka | Backend::KafkaCluster => setup
                .batches(batch, 256, SERVER_BATCH)
                .compare(Compare::WithRequests(1)),
            Backend::RedisCluster => setup.batches(batch, 64, SERVER_BATCH),
            _ => setup.batches(batch, 8, SERVER_BATCH),
        }
    }
}

impl Args {
    /// The settings of the run. A run with `--serve` lasts until it is interrupted, unless the flags limit
    /// it.
    fn run_args(&self) -> RunArgs {
        let mut run = self.run.clone();
        let has_limit = run.duration.is_some() || self.given.contains("requests");
        if self.serve.is_some() && !has_limit {
            run.duration = Some(UNTIL_INTERRUPTED);
        }
        run
    }

    pub(crate) fn batch(&self) -> usize {
        // Batches would turn an even rate into bursts.
        let is_single = self.location.is_memory() || self.run.rate.is_some();
        let default = if is_single { 1 } else { SERVER_BATCH };
        self.batch.unwrap_or(default)
    }

    /// The flags that decide what is measured.
    pub(crate) fn describe(&self, report: &mut Report) {
        report.add_flag("backend", self.location.kind());
        report.add_flag("participants", self.participants);
        report.add_flag("k", self.k);
        report.add_flag("batch", self.batch());
        report.add_flag("reads", self.reads);
        report.add_flag("distribution", self.distribution);
        report.add_flag("every", seconds(self.every));

        if self.pages > 0 {
            report.add_flag("pages", self.pages);
        }
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text)?;
    if interval < Duration::from_millis(50) {
        return Err("at most 20 times a second: use 50ms or more".to_owned());
    }
    Ok(interval)
}

#[test]
fn only_a_served_run_without_a_limit_lasts_until_it_is_interrupted() {
    for (flags, duration) in [
        ("--serve 0", Some(UNTIL_INTERRUPTED)),
        // 10M is the default, but typing it still limits the run.
        ("--serve 0 --requests 10M", None),
        ("--serve 0 --requests 5", None),
        ("--serve 0 --duration 1s", Some(Duration::from_secs(1))),
        ("--k 3", None),
        ("bench --requests 10M", None),
    ] {
        let args = Args::parse_from(["test"].into_iter().chain(flags.split(' ')));
        assert_eq!(args.run_args().duration, duration, "{flags}");
    }
}
