//! Runs every conformance case on every backend.

use std::{process::ExitCode, sync::Arc, time::Duration};

use clock::{Clock, ManualClock};
use rate_limiter::{
    Memory, Result, Store,
    backend::BoxFuture,
    conformance::{self, Case, Fixture, Time},
};
use testkit::{Backend, Setup, Suite, block_on_cores};

#[cfg(feature = "scylla")]
testkit::keyspace!("limits", |cql| {
    rate_limiter::CqlStore::create(cql, "limits").await?
});

fn main() -> ExitCode {
    let outcome = Suite::new(conformance::cases(), |case| case.name)
        .on(Backend::Memory, memory())
        .on(Backend::Redis, redis())
        .on(Backend::Valkey, redis())
        .on(Backend::RedisCluster, redis())
        .on_postgres("", postgres)
        .on(Backend::Scylla, scylla::setup())
        .on(Backend::ScyllaCluster, scylla::setup())
        .main();

    #[cfg(feature = "scylla")]
    keyspace::remove_shared();
    outcome
}

fn memory() -> Setup<Case> {
    let capability = Memory::<Vec<u8>>::default().capability();
    Setup::compiled(|case: &Case, _url| {
        let clock = ManualClock::new();
        let store = Memory::builder().clock(clock.clone()).build()?;
        block_on_cores(case.run(Fixture::new(Arc::new(store), Arc::new(Manual(clock)), "")));
        Ok(())
    })
    .gated_by(move |case| (case.needs)(&capability))
}

#[cfg(not(feature = "redis"))]
fn redis() -> Setup<Case> {
    Setup::not_compiled("redis")
}

#[cfg(feature = "redis")]
fn redis() -> Setup<Case> {
    use rate_limiter::redis::RedisStore;

    let capability = rate_limiter::backend::Capability::new("redis")
        .server_clock()
        .rolling_updates();

    Setup::compiled(|case: &Case, url| {
        // Each case controls its own time: the scripts are the released ones, with another source of time.
        let clock = ManualClock::at(clock::Time::ZERO + Duration::from_secs(1_700_000_000));
        let config = backends::Config::parse(url)?;
        let time = clock.clone();

        block_on_cores(async {
            let redis = backends::Redis::connect(&config).await?;
            let store = RedisStore::builder()
                .time(move || time.now().as_micros())
                .build(redis);
            let fixture = Fixture::new(Arc::new(store), Arc::new(Manual(clock)), testkit::unique("limit"));
            case.run(fixture).await;
            Ok::<(), backends::Error>(())
        })?;

        Ok(())
    })
    .gated_by(move |case| (case.needs)(&capability))
}

#[cfg(not(feature = "postgres"))]
fn postgres() -> Setup<Case> {
    Setup::not_compiled("postgres")
}

#[cfg(feature = "postgres")]
fn postgres() -> Setup<Case> {
    use rate_limiter::PostgresStore;

    let capability = rate_limiter::backend::Capability::new("postgres")
        .server_clock()
        .rolling_updates();

    Setup::compiled(|case: &Case, url| {
        let clock = ManualClock::at(clock::Time::ZERO + Duration::from_secs(1_700_000_000));
        let config = backends::Config::parse(url)?;
        let time = clock.clone();

        block_on_cores(async {
            let postgres = backends::Postgres::connect(&config).await?;
            let store = PostgresStore::open(postgres, &testkit::unique("limits")).await?;
            let store = store.time(move || time.now().as_micros());
            case.run(Fixture::new(Arc::new(store), Arc::new(Manual(clock)), ""))
                .await;
            Ok::<(), backends::Error>(())
        })?;

        Ok(())
    })
    .gated_by(move |case| (case.needs)(&capability))
}

#[cfg(not(feature = "scylla"))]
mod scylla {
    pub(super) fn setup() -> testkit::Setup<super::Case> {
        testkit::Setup::not_compiled("scylla")
    }
}

#[cfg(feature = "scylla")]
mod scylla {
    use std::env;

    use rate_limiter::{CqlStore, backend::Capability};
    use testkit::unique;

    use super::*;

    /// The cases are brief, unless the variable `LIMITER_CQL_FULL` is set.
    pub(super) fn setup() -> Setup<Case> {
        let capability = Capability::new("scylla")
            .linearizable()
            .server_clock()
            .durable()
            .rolling_updates();

        Setup::asynchronous(async |case: &Case, url| {
            let clock = ManualClock::at(clock::Time::ZERO + Duration::from_secs(1_700_000_000));
            let time = clock.clone();
            let cql = keyspace::connect(&keyspace::shared(url).await?).await?;
            let store = CqlStore::create(cql, "limits")
                .await?
                .time(move || time.now().as_micros());

            let fixture = Fixture::new(Arc::new(store), Arc::new(Manual(clock)), unique("limit"));
            let is_full = env::var_os("LIMITER_CQL_FULL").is_some();
            case.run(if is_full { fixture } else { fixture.brief() }).await;
            Ok(())
        })
        .gated_by(move |case| (case.needs)(&capability))
    }
}

struct Manual(ManualClock);

impl Time for Manual {
    fn advance(&self, by: Duration) -> BoxFuture<'_, Result<()>> {
        self.0.advance(by);
        Box::pin(async { Ok(()) })
    }

    fn set_back(&self, by: Duration) -> BoxFuture<'_, Result<()>> {
        let since_zero = self.0.now().since(clock::Time::ZERO);
        self.0.set(clock::Time::ZERO + since_zero.saturating_sub(by));
        Box::pin(async { Ok(()) })
    }
}
