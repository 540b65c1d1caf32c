//! Runs every conformance case on every backend.

use std::{future::ready, process::ExitCode, sync::Arc};

use circuit_breaker::{
    Memory,
    backend::Store,
    conformance::{self, Case, Fixture},
};
use clock::ManualClock;
use testkit::{Backend, Setup, Suite};

fn main() -> ExitCode {
    Suite::new(conformance::cases(), |case| case.name)
        .on(Backend::Memory, memory())
        .on(Backend::Redis, redis())
        .on(Backend::Valkey, redis())
        .on(Backend::RedisCluster, redis())
        .main()
}

fn memory() -> Setup<Case> {
    Setup::asynchronous(async |case: &Case, _url| {
        let clock = ManualClock::new();
        let store = Arc::new(Memory::with_clock(clock.clone()));

        let pass = move |time| {
            clock.advance(time);
            Box::pin(ready(())) as _
        };

        case.run(Fixture::new(store, pass)).await;
        Ok(())
    })
    .gated_by(|case| (case.needs)(&Memory::new().capability()))
}

/// Each case controls its own time: the scripts are the released ones, with another source of time.
#[cfg(feature = "redis")]
fn redis() -> Setup<Case> {
    use circuit_breaker::RedisStore;
    use clock::Time;

    Setup::asynchronous(async |case: &Case, url| {
        let redis = backends::Redis::connect(&backends::Config::parse(url)?).await?;
        let clock = ManualClock::at(Time::from_nanos(1_700_000_000_000_000_000));
        let store = RedisStore::with_clock(redis, &testkit::unique("fleet"), clock.clone())?;

        let pass = move |time| {
            clock.advance(time);
            Box::pin(ready(())) as _
        };

        case.run(Fixture::new(Arc::new(store), pass)).await;
        Ok(())
    })
    .gated_by(|case| (case.needs)(&Memory::new().capability()))
}

#[cfg(not(feature = "redis"))]
fn redis() -> Setup<Case> {
    Setup::not_compiled("redis")
}
