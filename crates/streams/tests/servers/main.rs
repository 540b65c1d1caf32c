//! Tests with servers, beyond the conformance suite. The name of a trial begins with that of its module.

use std::process::ExitCode;

use testkit::Trials;

#[macro_use]
#[path = "../it/forward.rs"]
mod forward;

#[cfg(feature = "redis")]
mod claims;
#[cfg(feature = "kafka")]
mod commits;
#[cfg(all(feature = "tokio-postgres-0_7", feature = "sqlx-0_9"))]
mod drivers;
#[cfg(all(feature = "jobs", feature = "redis"))]
mod durability;
#[cfg(feature = "redis")]
mod eviction;
#[cfg(all(feature = "kafka", feature = "postgres", feature = "redis"))]
mod faults;
#[cfg(all(feature = "disk", feature = "kafka", feature = "postgres", feature = "redis"))]
mod flushes;
#[cfg(all(feature = "kafka", feature = "postgres", feature = "redis"))]
mod foreign;
#[cfg(all(feature = "disk", target_os = "linux"))]
mod full_disk;
#[cfg(all(feature = "postgres", feature = "redis"))]
mod idle;
#[cfg(feature = "conformance")]
mod inbox;
#[cfg(all(
    feature = "disk",
    feature = "jobs",
    feature = "kafka",
    feature = "redis",
    feature = "tokio-postgres-0_7",
    feature = "sqlx-0_9"
))]
mod jobs;
mod kills;
#[cfg(feature = "redis")]
mod late_reads;
#[cfg(all(
    feature = "disk",
    feature = "kafka",
    feature = "metrics-0_25",
    feature = "postgres",
    feature = "redis"
))]
mod metrics;
#[cfg(all(feature = "disk", feature = "redis"))]
mod open;
mod operations;
#[cfg(all(feature = "kafka", feature = "postgres"))]
mod peek;
#[cfg(feature = "tokio-postgres-0_7")]
mod pending;
#[cfg(feature = "tokio-postgres-0_7")]
mod postgres;
#[cfg(feature = "kafka")]
mod retention;
#[cfg(feature = "tokio-postgres-0_7")]
mod sleepers;
#[cfg(all(feature = "tokio-postgres-0_7", feature = "sqlx-0_9"))]
mod sqlx;

fn main() -> ExitCode {
    if let Some(code) = kills::child() {
        return code;
    }

    #[cfg(all(feature = "disk", target_os = "linux"))]
    if let Some(code) = full_disk::child() {
        return code;
    }

    #[cfg(all(
        feature = "disk",
        feature = "jobs",
        feature = "kafka",
        feature = "redis",
        feature = "tokio-postgres-0_7",
        feature = "sqlx-0_9"
    ))]
    if let Some(code) = jobs::child() {
        return code;
    }

    let mut trials = Trials::default();
    #[cfg(all(feature = "kafka", feature = "postgres", feature = "redis"))]
    trials.add("faults", faults::trials());
    #[cfg(feature = "redis")]
    trials.add("claims", claims::trials());
    #[cfg(feature = "kafka")]
    trials.add("commits", commits::trials());
    #[cfg(all(feature = "tokio-postgres-0_7", feature = "sqlx-0_9"))]
    trials.add("drivers", drivers::trials());
    #[cfg(all(feature = "jobs", feature = "redis"))]
    trials.add("durability", durability::trials());
    #[cfg(feature = "redis")]
    trials.add("eviction", eviction::trials());
    #[cfg(all(feature = "disk", feature = "kafka", feature = "postgres", feature = "redis"))]
    trials.add("flushes", flushes::trials());
    #[cfg(all(feature = "kafka", feature = "postgres", feature = "redis"))]
    trials.add("foreign", foreign::trials());
    #[cfg(all(feature = "disk", target_os = "linux"))]
    trials.add("full_disk", full_disk::trials());
    #[cfg(all(feature = "postgres", feature = "redis"))]
    trials.add("idle", idle::trials());
    #[cfg(feature = "conformance")]
    trials.add("inbox", inbox::trials());
    #[cfg(all(
        feature = "disk",
        feature = "jobs",
        feature = "kafka",
        feature = "redis",
        feature = "tokio-postgres-0_7",
        feature = "sqlx-0_9"
    ))]
    trials.add("jobs", jobs::trials());
    trials.add("operations", operations::trials());
    #[cfg(all(feature = "kafka", feature = "postgres"))]
    trials.add("peek", peek::trials());
    #[cfg(feature = "tokio-postgres-0_7")]
    trials.add("pending", pending::trials());
    trials.add("kills", kills::trials());
    #[cfg(feature = "redis")]
    trials.add("late_reads", late_reads::trials());
    #[cfg(all(
        feature = "disk",
        feature = "kafka",
        feature = "metrics-0_25",
        feature = "postgres",
        feature = "redis"
    ))]
    trials.add("metrics", metrics::trials());
    #[cfg(feature = "tokio-postgres-0_7")]
    trials.add("postgres", postgres::trials());
    #[cfg(all(feature = "disk", feature = "redis"))]
    trials.add("open", open::trials());
    #[cfg(feature = "kafka")]
    trials.add("retention", retention::trials());
    #[cfg(all(feature = "tokio-postgres-0_7", feature = "sqlx-0_9"))]
    trials.add("sqlx", sqlx::trials());
    trials.main()
}
