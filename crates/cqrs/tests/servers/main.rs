//! Tests with servers, beyond the conformance suite. The name of a trial begins with that of its module.

use std::process::ExitCode;

use testkit::Trials;

#[cfg(any(
    feature = "redis",
    feature = "scylla",
    feature = "kafka",
    feature = "tokio-postgres-0_7"
))]
mod count;
#[cfg(feature = "scylla")]
mod cql;
#[cfg(all(feature = "kafka", feature = "conformance"))]
mod kafka;
#[cfg(all(feature = "disk", feature = "redis"))]
mod open;
#[cfg(feature = "tokio-postgres-0_7")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;

#[cfg(feature = "scylla")]
testkit::keyspace!("events", |cql| cqrs::CqlStore::open(cql, "first").await?);

fn main() -> ExitCode {
    let mut trials = Trials::default();
    #[cfg(all(feature = "kafka", feature = "conformance"))]
    trials.add("kafka", kafka::trials());
    #[cfg(feature = "scylla")]
    trials.add("cql", cql::trials());
    #[cfg(feature = "redis")]
    trials.add("redis", redis::trials());
    #[cfg(feature = "tokio-postgres-0_7")]
    trials.add("postgres", postgres::trials());
    #[cfg(all(feature = "disk", feature = "redis"))]
    trials.add("open", open::trials());

    let code = trials.main();
    #[cfg(feature = "scylla")]
    keyspace::remove_shared();
    code
}
