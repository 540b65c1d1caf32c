//! Tests with servers, beyond the conformance suite. The name of a trial begins with that of its module.

use std::process::ExitCode;

use testkit::Trials;

mod cql;
#[cfg(feature = "filters")]
mod filter;
mod lua;
mod open;
#[cfg(feature = "postgres")]
mod postgres;
mod redis;
#[cfg(feature = "json")]
mod simple;

fn main() -> ExitCode {
    #[cfg(feature = "redis")]
    if let Some(code) = redis::processes::part() {
        return code;
    }

    let mut trials = Trials::default();
    trials.add("cql", cql::trials());
    #[cfg(feature = "filters")]
    trials.add("filter", filter::trials());
    trials.add("redis", redis::trials());
    trials.add("lua", lua::trials());
    #[cfg(feature = "postgres")]
    trials.add("postgres", postgres::trials());
    #[cfg(feature = "postgres")]
    trials.add("postgres", postgres::tables::trials());
    trials.add("open", open::trials());
    #[cfg(feature = "json")]
    trials.add("simple", simple::trials());
    #[cfg(all(feature = "json", feature = "redis"))]
    trials.add("simple", simple::lease_reads::trials());
    trials.main()
}
