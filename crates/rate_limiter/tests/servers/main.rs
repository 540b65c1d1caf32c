//! Tests with servers, beyond the conformance suite. The name of a trial begins with that of its module.

use std::process::ExitCode;

use testkit::Trials;

mod cql;
mod lua;
mod open;
#[cfg(all(feature = "scylla", feature = "wait", feature = "lease", feature = "fallback"))]
mod paxos;
mod period;
#[cfg(feature = "postgres")]
mod postgres;
mod redis;
#[cfg(all(feature = "semaphore", feature = "redis", feature = "postgres"))]
mod semaphore;

#[cfg(all(feature = "scylla", feature = "wait", feature = "lease", feature = "fallback"))]
testkit::keyspace!("limits", |cql| rate_limiter::CqlStore::create(cql, "limits")
    .await?);

fn main() -> ExitCode {
    #[cfg(all(feature = "redis", feature = "fallback", feature = "tower"))]
    if let Some(code) = redis::faults::processes::child() {
        return code;
    }
    #[cfg(all(feature = "semaphore", feature = "redis", feature = "postgres"))]
    if let Some(code) = semaphore::processes::child() {
        return code;
    }

    let mut trials = Trials::default();
    trials.add("redis", redis::trials());
    trials.add("lua", lua::trials());
    trials.add("cql", cql::trials());
    trials.add("open", open::trials());
    #[cfg(all(feature = "scylla", feature = "wait", feature = "lease", feature = "fallback"))]
    trials.add("paxos", paxos::trials());
    #[cfg(feature = "postgres")]
    trials.add("postgres", postgres::trials());
    #[cfg(all(feature = "semaphore", feature = "redis", feature = "postgres"))]
    trials.add("semaphore", semaphore::trials());

    let code = trials.main();
    #[cfg(all(feature = "scylla", feature = "wait", feature = "lease", feature = "fallback"))]
    keyspace::remove_shared();
    code
}
