//! The command line. The binary has three uses:
//!
//! - `serve` runs the exchange as a service.
//! - `bench` sends orders to such a service.
//! - Without a command, a *load run* measures an exchange and simulated traders within this process. The
//!   flags of `Args` are for this use.
//!
//! The *engine* matches orders. Its *journal* is a file of all commands, from which it can be restored.
//! Prices and cash are in *ticks*, the smallest unit of money.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use backends::Scheme;
use bench::{
    __private::format::{parse_duration, seconds},
    Durability, ExitStatus, Report, RunArgs, Survives,
};
use binkit::{Backend, KAFKA_TIMEOUT, LoadTest, Location, Setup, Target, TextArgs, count_in, servers};
use clap::{Parser, Subcommand};

use crate::{bench_service, serve, symbols::Symbols};

const EXAMPLES: &str = "\
Examples:
  stock-exchange serve                       an exchange on http://127.0.0.1:8090; its journal is in out/stock-exchange
  stock-exchange serve --symbols OAK,ELM --tokens traders.txt
                                             only the owners of the tokens trade
  curl --json '{\"id\":\"a1\",\"symbol\":\"OAK\",\"side\":\"buy\",\"price\":1005,\"quantity\":10}' \\
      http://127.0.0.1:8090/orders           places an order there
  stock-exchange bench --duration 20s        sends orders there over WebSockets, and checks the responses

Examples of load runs, which need no service:
  stock-exchange --serve 127.0.0.1:8090      traders and their live page, until Ctrl-C
  stock-exchange --duration 20s              2,000 traders and 8 symbols in memory, at full speed
  stock-exchange --backend redis --duration 20s
                                             orders and responses over Redis, which may lose any
  stock-exchange --backend redis-cluster --duration 20s
                                             over a cluster
  stock-exchange --backend kafka --duration 20s
                                             over Apache Kafka; needs cargo's --features kafka
  stock-exchange --symbols OAK,ELM --duration 5s --restart 2s
                                             the engine stops, and is restored from its journal
  stock-exchange --rate 50k --duration 20s   latency at a given load";

/// What the figures of a run mean, for `--help`.
const FIGURES: &str = "\
Figures:
  - Throughput counts answered orders, and the report shows how many share a round trip. Latency
    lasts until the response.";

/// Run a stock exchange, or load test its matching engine
#[derive(Debug, Parser)]
#[command(
    name = "stock-exchange",
    version,
    after_help = format!("{EXAMPLES}\n\n{FIGURES}\n\n{}", ExitStatus::HELP),
)]
#[command(args_conflicts_with_subcommands = true)]
#[command(mut_arg(
    "backend",
    Location::help("What carries the orders, responses and prices of a load run", Self::BACKENDS)
))]
#[command(mut_args(bench::in_summary(&["traders", "symbols"])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) location: Location,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// Number of traders, each with one order in flight; the same as --concurrency
    #[arg(long, default_value = "2k", value_name = "N", value_parser = count_in::<u32>(1..=100_000))]
    pub(crate) traders: u32,
    /// Symbols to trade, separated by commas, or their number
    #[arg(long, default_value = "8", value_name = "NAMES|N")]
    pub(crate) symbols: Symbols,
    /// Keep the journal in this file, and continue it if it exists [default: a temporary file]
    #[arg(long, value_name = "FILE")]
    pub(crate) journal: Option<PathBuf>,
    /// Stop the engine after this time, if the run lasts that long, and restore it from its journal
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) restart: Option<Duration>,
    /// Serve the live page at this address, until Ctrl-C or for --duration
    #[arg(long, value_name = "ADDRESS", value_parser = servicekit::http::parse_address)]
    pub(crate) serve: Option<SocketAddr>,
    /// How to run.
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

/// The commands besides the load run that the flags describe.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run an exchange as a service until Ctrl-C
    Serve(serve::Args),
    /// Send orders to a running service over WebSockets, and check the responses
    Bench(bench_service::Args),
}

/// The default of `--requests` in `RunArgs`. With this value, the flag is taken as not given.
const DEFAULT_REQUESTS: u64 = 10_000_000;
/// 30 days, which stands for a run that only Ctrl-C ends.
const UNTIL_INTERRUPTED: Duration = Duration::from_hours(30 * 24);

impl LoadTest for Args {
    const BACKENDS: &[Backend] = Backend::MESSAGING;
    const NEEDS_REAL_TIME: Option<&str> = Some("orders are sent on a real clock");

    fn check(&self) -> Result<(), String> {
        if self.run.concurrency.is_some() {
            return Err("--concurrency: the concurrency is the number of traders; use --traders".to_owned());
        }
        Ok(())
    }

    fn setup(&self) -> Setup {
        let target = Target::builder("stock-exchange", &self.location)
            .name(servers::run_name("exchange"))
            .timeout(Scheme::Kafka, KAFKA_TIMEOUT);
        Setup::new(target, &self.run_args(), self.text)
    }
}

impl Args {
    /// The settings for the load runner, with one worker for each trader. A run with `--serve` lasts until it
    /// is interrupted, unless `--duration` or `--requests` limits it.
    fn run_args(&self) -> RunArgs {
        let is_unlimited = self.serve.is_some() && self.run.requests == DEFAULT_REQUESTS;
        RunArgs {
            concurrency: Some(self.traders as usize),
            duration: self.run.duration.or(is_unlimited.then_some(UNTIL_INTERRUPTED)),
            ..self.run.clone()
        }
    }

    /// The initial state of the exchange in a load run.
    pub(crate) fn initial_state(&self) -> exchange::Setup {
        exchange::Setup {
            traders: self.traders,
            symbols: self.symbols.0.clone(),
            // The highest price of an order, in ticks.
            max_price: 1 << 20,
            // What each trader begins with: cash in ticks, and shares of each symbol.
            cash: 10_000_000_000,
            shares: 100_000,
        }
    }

    /// What an answered order survives. The bus only carries orders, so the journal decides that.
    pub(crate) fn durability(&self) -> Durability {
        match &self.journal {
            Some(journal) => binkit::folder::durability(journal),
            None => Durability::new(Survives::Nothing, "a temporary journal; see --journal"),
        }
    }

    /// The flags that decide what is measured.
    pub(crate) fn describe(&self, report: &mut Report) {
        report.add_flag("backend", self.location.kind());
        report.add_flag("traders", self.traders);
        report.add_flag("symbols", self.symbols.0.len());
        report.add_condition("restart", self.restart.map(seconds));
    }
}
