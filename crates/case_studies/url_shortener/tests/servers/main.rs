//! The stores of the URL shortener, on every backend.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::process::ExitCode;

use testkit::Trials;

#[cfg(feature = "postgres")]
mod batches;
mod bulk;
mod changes;
mod clicks;
#[cfg(feature = "scylla")]
mod cql;
mod open;
#[cfg(feature = "http")]
mod pages;
mod races;
#[cfg(feature = "kafka")]
mod relay;
#[cfg(all(feature = "disk", feature = "postgres", feature = "redis", feature = "scylla"))]
mod restore;
#[cfg(feature = "postgres")]
mod standby;
mod store;
mod stores;

fn main() -> ExitCode {
    let mut trials = Trials::default();
    #[cfg(feature = "postgres")]
    trials.add("batches", batches::trials());
    trials.add("bulk", bulk::trials());
    trials.add("changes", changes::trials());
    trials.add("clicks", clicks::trials());
    #[cfg(feature = "scylla")]
    trials.add("cql", cql::trials());
    trials.add("races", races::trials());
    #[cfg(feature = "kafka")]
    trials.add("relay", relay::trials());
    #[cfg(all(feature = "disk", feature = "postgres", feature = "redis", feature = "scylla"))]
    trials.add("restore", restore::trials());
    #[cfg(feature = "postgres")]
    trials.add("standby", standby::trials());
    trials.add("store", store::trials());
    trials.add("open", open::trials());
    #[cfg(feature = "http")]
    trials.add("pages", pages::trials());
    trials.main()
}
