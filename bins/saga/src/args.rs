//! The flags, and the rules for their combinations.

use bench::format::{parse_count, parse_share, percentage};
use binkit::{Backend, Report, count_in};
use clap::Args;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Shop")]
pub(crate) struct ShopArgs {
    /// Number of customers, each with a balance of 10,000.00
    #[arg(long, default_value = "10k", value_name = "N", value_parser = count_in::<u64>(1..=100_000_000))]
    pub(crate) customers: u64,
    /// Number of products
    #[arg(long, default_value = "1k", value_name = "N", value_parser = count_in::<u64>(1..=100_000_000))]
    pub(crate) items: u64,
    /// Stock of each product
    #[arg(long, default_value = "20k", value_name = "N", value_parser = parse_count)]
    pub(crate) pieces: u64,
}

#[derive(Args, Clone, Debug)]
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
    #[arg(long, value_name = "N", value_parser = count_in::<u64>(1..=100_000_000))]
    pub(crate) crash_every: Option<u64>,
}

/// Whether the binary was built with a feature.
pub(crate) fn has_feature(feature: &str) -> bool {
    match feature {
        "kafka" => cfg!(feature = "kafka"),
        "scylla" => cfg!(feature = "scylla"),
        "postgres" => cfg!(feature = "postgres"),
        // Redis is always built in.
        feature => feature == "redis",
    }
}

impl crate::Args {
    /// Fails if the flags contradict each other.
    pub(crate) fn check(&self) -> Result<(), String> {
        /// With fewer writes, hardly any saga would reach its end.
        const MIN_WRITES: u64 = 100;
        const MAX_PIECES: u64 = 1 << 40;

        self.run.check()?;
        self.run.require_real_time("attempts pause on a real clock")?;

        if self.faults.crash_every.is_some_and(|writes| writes < MIN_WRITES) {
            return Err(format!("--crash-every: use at least {MIN_WRITES}"));
        }

        self.backend.check(self.url.as_deref(), "saga", has_feature)?;
        if self.folder.is_some() && self.backend != Backend::Memory {
            return Err(format!("--folder does not go with --backend {}", self.backend));
        }

        if self.shop.pieces > MAX_PIECES {
            return Err("--pieces: the number is too large".to_owned());
        }
        Ok(())
    }

    /// Adds the flags that decide what is measured to the report.
    pub(crate) fn describe(&self, report: &mut Report) {
        let log = if self.folder.is_some() {
            "disk".to_owned()
        } else {
            self.backend.to_string()
        };

        report.add_flag("log", log);
        report.add_switch("shop-in-memory", self.shop_in_memory && self.folder.is_some());
        let shop = &self.shop;
        let faults = &self.faults;
        report.add_flag("customers", shop.customers);
        report.add_flag("items", shop.items);
        report.add_flag("pieces", shop.pieces);
        report.add_flag("refused", percentage(faults.refused));
        report.add_flag("lost", percentage(faults.lost));
        report.add_flag("cancelled", percentage(faults.cancelled));
        report.add_flag("stuck", percentage(faults.stuck));
        report.add_optional_flag("crash-every", faults.crash_every);
    }
}
