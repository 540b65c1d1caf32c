//! The flags, and the rules for their combinations.

use std::time::Duration;

use bench::{
    __private::format::{parse_count, parse_share, percentage},
    ExitStatus, Report, RunArgs,
};
use binkit::{Backend, Keyspace, LoadTest, Location, Setup, Target, TextArgs, count_in};
use clap::Parser;

use crate::operator_commands::Command;

const MAX_CUSTOMERS: u64 = 100_000_000;

const EXAMPLES: &str = "\
Examples:
  saga                                     10M orders in memory; some are rejected, some responses are lost
  saga --crash-every 100k                  the coordinator crashes now and then, and another takes over
  saga --folder out/shop --requests 100k --concurrency 256
                                           on disk: stop it with kill -9, then run it again
  saga --stuck 0.1% --requests 100k        some refunds always fail and wait for an operator
  saga --backend redis --crash-every 10k   the saga log in Redis; also redis-cluster, kafka, scylla, postgres
  saga list --folder out/shop --parked     list the sagas that wait for an operator
  saga show order-17 --folder out/shop     show the history of a saga
  saga retry order-17 --folder out/shop    try the parked step again in the next run
  saga resolve order-17 --step charge --why 'sent a cheque' --folder out/shop
                                           mark the step as done by hand
  saga list --backend redis --log orders   the saga log of a service, in Redis
  saga list --backend scylla --url scylla://127.0.0.1/shop --log orders
                                           the same in ScyllaDB or Cassandra
  saga --report out/saga.html              an HTML page with plots and the timeline of a saga";

const FOLDER_HELP: &str = "Store sagas, balances and stock in this directory; unfinished sagas in it are finished \
                           first. Runs with the same directory wait for each other";

/// What the figures of a run mean, for `--help`.
const FIGURES: &str = "\
Figures:
  - Throughput counts finished sagas, and latency lasts until the saga finishes.
  - The stock lasts for 20M orders, and later ones are compensated. Raise --pieces for a longer run.
  - The shop remembers the last 2M steps, which takes 500 MB.";

/// Load test sagas (transactions with compensation), or manage stored sagas
#[derive(Clone, Debug, Parser)]
#[command(name = "saga", version, after_help = format!("{EXAMPLES}\n\n{FIGURES}\n\n{}", ExitStatus::HELP))]
#[command(args_conflicts_with_subcommands = true)]
#[command(mut_arg(
    "backend",
    Location::help(
        "Where the saga log is stored; on a server, balances and stock stay in memory",
        Self::BACKENDS
    )
))]
#[command(arg = Location::directory_flag("folder", FOLDER_HELP).global(true), mut_arg("url", |url| url.global(true)))]
#[command(mut_args(bench::in_summary(&[])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) location: Location,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// With --folder, store only a new saga log there, and keep balances and stock in memory, as a run on a
    /// server does
    #[arg(long)]
    pub(crate) shop_in_memory: bool,
    #[command(flatten)]
    pub(crate) shop: ShopArgs,
    #[command(flatten)]
    pub(crate) faults: FaultArgs,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Shop")]
pub(crate) struct ShopArgs {
    /// Number of customers, each with a balance of 10,000.00 [default: 10k, or more if they would run out of money]
    #[arg(long, value_name = "N", value_parser = count_in::<u64>(1..=MAX_CUSTOMERS))]
    customers: Option<u64>,
    /// The number of customers in this run, which `Args::choose_customers` sets.
    #[arg(skip)]
    pub(crate) accounts: u64,
    /// Number of products
    #[arg(long, default_value = "1k", value_name = "N", value_parser = count_in::<u64>(1..=100_000_000))]
    pub(crate) items: u64,
    /// Stock of each product
    #[arg(long, default_value = "20k", value_name = "N", value_parser = parse_count)]
    pub(crate) pieces: u64,
}

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Faults")]
pub(crate) struct FaultArgs {
    /// Share of the orders whose last step is rejected, so that payment and stock are compensated
    #[arg(long, default_value = "5%", value_name = "SHARE", value_parser = parse_share)]
    pub(crate) refused: f64,
    /// Share of the responses that are lost after the step has taken effect
    #[arg(long, default_value = "1%", value_name = "SHARE", value_parser = parse_share)]
    pub(crate) lost: f64,
    /// Share of the orders that are cancelled while they run
    #[arg(long, default_value = "1%", value_name = "SHARE", value_parser = parse_share)]
    pub(crate) cancelled: f64,
    /// Share of the orders whose last step is rejected and whose refund fails every time
    #[arg(long, default_value = "0", value_name = "SHARE", value_parser = parse_share)]
    pub(crate) stuck: f64,
    /// Crash the coordinator after this many writes to its log, and let another one take over
    ///
    /// Choose N far above --concurrency. Otherwise four coordinators in a row may crash during the same step.
    /// That parks its saga halfway, so the checks of the stock fail.
    #[arg(long, value_name = "N", value_parser = count_in::<u64>(1..=100_000_000))]
    pub(crate) crash_every: Option<u64>,
}

impl LoadTest for Args {
    const BACKENDS: &[Backend] = &[
        Backend::Memory,
        Backend::Disk,
        Backend::Redis,
        Backend::RedisCluster,
        Backend::Kafka,
        Backend::KafkaCluster,
        Backend::Scylla,
        Backend::ScyllaCluster,
        Backend::Postgres,
    ];
    const NEEDS_REAL_TIME: Option<&str> = Some("attempts pause on a real clock");

    fn check(&self) -> Result<(), String> {
        /// With fewer writes, hardly any saga would reach its end.
        const MIN_WRITES: u64 = 100;
        const MAX_PIECES: u64 = 1 << 40;

        if self.faults.crash_every.is_some_and(|writes| writes < MIN_WRITES) {
            return Err(format!("--crash-every: use at least {MIN_WRITES}"));
        }

        if self.shop.pieces > MAX_PIECES {
            return Err("--pieces: the number is too large".to_owned());
        }
        Ok(())
    }

    fn setup(&self) -> Setup {
        let target = Target::builder("saga", &self.location)
            .exclusive()
            .keyspace(Keyspace::ExistingOrTemporary);
        Setup::new(target, &self.run, self.text)
    }
}

impl Args {
    /// Without `--customers`, chooses enough customers to pay for all orders of the run.
    pub(crate) fn choose_customers(mut self) -> Self {
        /// A balance pays for about 370 orders, and some customers order more than others.
        const ORDERS_PER_CUSTOMER: u64 = 300;

        // The speed is not known yet, so assume a fast machine.
        let is_in_memory = self.location.is_memory();
        let rate = self.run.rate.unwrap_or(if is_in_memory { 1e6 } else { 1e5 });
        let orders_in = |time: Duration| (time.as_secs_f64() * rate) as u64;
        let measured = self.run.duration.map_or(self.run.requests, orders_in);
        let orders = measured.saturating_add(self.run.warmup.map_or(0, orders_in));

        let stock = self.shop.items.saturating_mul(self.shop.pieces);
        let enough = (orders.min(stock) / ORDERS_PER_CUSTOMER).clamp(10_000, MAX_CUSTOMERS);
        self.shop.accounts = self.shop.customers.unwrap_or(enough);
        self
    }

    /// Adds the flags that decide what is measured to the report.
    pub(crate) fn describe(&self, report: &mut Report) {
        report.add_backend("log", self.location.kind());
        report.add_switch(
            "shop-in-memory",
            self.shop_in_memory && self.location.kind() == Backend::Disk,
        );
        let shop = &self.shop;
        let faults = &self.faults;
        report.add_flag("customers", shop.accounts);
        report.add_flag("items", shop.items);
        report.add_flag("pieces", shop.pieces);
        report.add_flag("refused", percentage(faults.refused));
        report.add_flag("lost", percentage(faults.lost));
        report.add_flag("cancelled", percentage(faults.cancelled));
        report.add_condition("stuck", Some(percentage(faults.stuck)));
        report.add_condition("crash-every", faults.crash_every);
    }
}

#[test]
fn only_long_runs_get_more_customers() {
    for (flags, customers) in [
        ("", 33_333),
        ("--customers 10k", 10_000),
        ("--requests 3M", 10_000),
        ("--requests 3M --warmup 3s", 20_000),
        ("--duration 2s", 10_000),
        ("--duration 15s", 50_000),
        ("--duration 15s --rate 1k", 10_000),
        ("--duration 30s --backend redis", 10_000),
        ("--duration 60s --folder shop", 20_000),
        // These customers can buy the whole stock.
        ("--duration 3600s", 66_666),
    ] {
        let args = Args::parse_from(format!("saga {flags}").split_whitespace());
        assert_eq!(args.choose_customers().shop.accounts, customers, "{flags}");
    }
}
