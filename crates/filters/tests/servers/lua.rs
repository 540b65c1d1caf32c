//! Compares the Lua scripts on real servers with the rule in Rust. After each step, both must have the same
//! bytes.
//!
//! `LUA_STEPS` sets the number of random steps, 2,000 by default. `LUA_SEED` sets the seed.

use std::time::Duration;

use testkit::{Backend, Setup, Suite, Trials};

#[cfg(feature = "redis")]
mod differential;

pub(crate) fn trials() -> Trials {
    Suite::new(vec!["every_table_is_that_of_the_rule"], |case| case)
        .on(Backend::Redis, setup())
        .on(Backend::Valkey, setup())
        .on(Backend::RedisCluster, setup())
        .deadline(Duration::from_secs(1_800))
        .into()
}

#[cfg(feature = "redis")]
fn setup() -> Setup<&'static str> {
    Setup::compiled(|_: &&str, url| {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(differential::run(url))
    })
}

#[cfg(not(feature = "redis"))]
fn setup() -> Setup<&'static str> {
    Setup::not_compiled("redis")
}
