//! Tests with servers, beyond the conformance suite. The name of a trial begins with that of its module.

#![allow(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::process::ExitCode;

use testkit::Trials;

#[cfg(feature = "scylla")]
mod cql;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(any(feature = "redis", feature = "scylla", feature = "kafka"))]
#[path = "../it/left.rs"]
mod left;
#[cfg(all(feature = "disk", feature = "redis"))]
mod open;
#[cfg(feature = "tokio-postgres-0_7")]
mod postgres;
#[cfg(any(feature = "redis", feature = "kafka"))]
mod processes;
#[cfg(feature = "redis")]
mod redis;
#[cfg(all(feature = "redis", feature = "scylla"))]
mod settings;
#[cfg(any(feature = "redis", feature = "scylla", feature = "kafka"))]
#[expect(dead_code, reason = "others use the rest")]
#[path = "../it/world.rs"]
mod world;

#[cfg(feature = "scylla")]
testkit::keyspace!("sagas", |cql| {
    saga::SagaLog::health(&saga::CqlLog::open(cql, "first").await?).await?;
});

fn main() -> ExitCode {
    #[cfg(feature = "kafka")]
    if let Some(code) = kafka::kills::child() {
        return code;
    }

    #[cfg(feature = "tokio-postgres-0_7")]
    if let Some(code) = postgres::child() {
        return code;
    }

    let mut trials = Trials::default();
    #[cfg(feature = "kafka")]
    trials.add("kafka", kafka::trials());
    #[cfg(feature = "scylla")]
    trials.add("cql", cql::trials());
    #[cfg(feature = "tokio-postgres-0_7")]
    trials.add("postgres", postgres::trials());
    #[cfg(feature = "redis")]
    trials.add("redis", redis::trials());
    #[cfg(all(feature = "disk", feature = "redis"))]
    trials.add("open", open::trials());
    #[cfg(all(feature = "redis", feature = "scylla"))]
    trials.add("settings", settings::trials());

    let code = trials.main();
    #[cfg(feature = "scylla")]
    keyspace::remove_shared();
    code
}
