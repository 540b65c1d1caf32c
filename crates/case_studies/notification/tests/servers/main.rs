//! The queues and stores of notifications, on every backend.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::process::ExitCode;

use testkit::Trials;

#[cfg(feature = "scylla")]
mod cql;
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
mod durable;
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
mod locations;
#[cfg(all(feature = "kafka", feature = "redis"))]
mod open;
#[cfg(feature = "http")]
mod pages;
mod queue;
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
mod restart;
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
mod slots;
#[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
mod takeover;
#[allow(dead_code, reason = "the tests of the center include it too")]
#[path = "../it/world.rs"]
mod world;

fn main() -> ExitCode {
    let mut trials = Trials::default();
    #[cfg(feature = "scylla")]
    trials.add("cql", cql::trials());
    #[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
    trials.add("durable", durable::trials());
    trials.add("queue", queue::trials());
    #[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
    trials.add("restart", restart::trials());
    #[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
    trials.add("slots", slots::trials());
    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    trials.add("takeover", takeover::trials());
    #[cfg(all(feature = "kafka", feature = "redis"))]
    trials.add("open", open::trials());
    #[cfg(feature = "http")]
    trials.add("pages", pages::trials());
    trials.main()
}
