//! Compares the Lua scripts on real servers with the rule in Rust. Both must give the same response to each
//! step.
//!
//! `LUA_STEPS` sets the number of random steps, 8,000 by default. `LUA_SEED` sets the seed.

use testkit::{Backend, Setup, Suite, Trials};

#[cfg(all(feature = "redis", feature = "conformance"))]
mod differential;
#[cfg(all(feature = "redis", feature = "conformance"))]
mod server;

pub(crate) fn trials() -> Trials {
    let cases = vec![
        "every_step_is_that_of_the_rule",
        "a_lease_leaves_the_payload_and_the_time_to_live",
        "a_key_ends_when_nothing_is_known_of_it",
        "the_time_is_the_servers",
    ];

    Suite::new(cases, |case| case)
        .on(Backend::Redis, setup())
        .on(Backend::Valkey, setup())
        .on(Backend::RedisCluster, setup())
        .deadline(std::time::Duration::from_secs(1_800))
        .into()
}

#[cfg(all(feature = "redis", feature = "conformance"))]
fn setup() -> Setup<&'static str> {
    Setup::compiled(|case: &&str, url| {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(async {
            match *case {
                "every_step_is_that_of_the_rule" => differential::run(url).await,
                case => server::run(case, url).await,
            }
        })
    })
}

#[cfg(not(all(feature = "redis", feature = "conformance")))]
fn setup() -> Setup<&'static str> {
    Setup::not_compiled("redis,conformance")
}
