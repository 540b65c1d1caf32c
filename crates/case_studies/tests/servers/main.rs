//! Tests that concern every pattern, and need a server or a program. The name of a trial begins with that of its module.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::process::ExitCode;

use testkit::Trials;

mod alerts;
#[cfg(feature = "postgres")]
mod borrowed;
#[cfg(feature = "kafka")]
mod coordinator;
#[cfg(feature = "postgres")]
mod distance;
mod examples;
mod full_redis;
mod health;
#[cfg(all(feature = "disk", feature = "postgres"))]
mod history;
#[cfg(feature = "kafka")]
mod moved_broker;
#[cfg(feature = "kafka")]
mod outage;
mod rights;
mod settings;

fn main() -> ExitCode {
    let mut trials = Trials::default();
    trials.add("rights", rights::trials());
    trials.add("settings", settings::trials());
    #[cfg(feature = "postgres")]
    trials.add("distance", distance::trials());
    #[cfg(feature = "postgres")]
    trials.add("borrowed", borrowed::trials());
    trials.add("full_redis", full_redis::trials());
    trials.add("health", health::trials());
    trials.add("alerts", alerts::trials());
    #[cfg(all(feature = "disk", feature = "postgres"))]
    trials.add("history", history::trials());
    #[cfg(feature = "kafka")]
    trials.add("coordinator", coordinator::trials());
    #[cfg(feature = "kafka")]
    trials.add("moved_broker", moved_broker::trials());
    #[cfg(feature = "kafka")]
    trials.add("outage", outage::trials());
    trials.main()
}
