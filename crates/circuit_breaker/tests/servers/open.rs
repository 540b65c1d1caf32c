//! Shared circuits on every storage, which is chosen by a string alone.

use std::time::Duration;

use backends::{Backend, Storage, conformance::names_separate};
use circuit_breaker::{
    CircuitBreaker, FleetMember, FleetRules, State,
    backend::{Store, SyncRequest},
};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        // Another crate may have enabled directories.
        (Server::Disk, Storage::COMPILED.contains(&"disk")),
        (Server::Redis, cfg!(feature = "redis")),
    ];

    on_storages(
        "circuits_are_where_the_text_says",
        &storages,
        async |text: &str| opens(text).await,
    )
    .and(on_storages("names_separate", &storages, async |text: &str| {
        names(text).await
    }))
    .into()
}

async fn opens(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let name = unique("open");
    let rules = FleetRules::new(1, Duration::from_secs(2));

    let is_open = async |name: &str| {
        let store = circuit_breaker::open(&backend, name).await?;
        Ok::<_, Failed>(store.sync("payments", &rules, 1, SyncRequest::Read).await?.state == State::Open)
    };

    let breaker = CircuitBreaker::new(1, Duration::from_secs(2));
    let member = tokio::spawn({
        let backend = backend.clone();
        let name = name.clone();
        let breaker = breaker.clone();
        async move {
            let shared = circuit_breaker::open(&backend, &name).await?;
            Ok::<_, circuit_breaker::Error>(FleetMember::join(&breaker, shared, "payments", rules))
        }
    });

    let _member = member.await??;
    assert!(breaker.call(|| Err::<(), _>("down")).is_err());

    let told = async {
        while !is_open(&name).await? {
            tokio::task::yield_now().await;
        }
        Ok::<_, Failed>(())
    };

    tokio::time::timeout(Duration::from_secs(30), told).await??;
    assert!(
        !is_open(&format!("{name}.other")).await?,
        "another name has circuits of its own"
    );
    Ok(())
}

async fn names(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let rules = FleetRules::new(1, Duration::from_secs(600));

    let visit = async |name: &str| {
        let store = circuit_breaker::open(&backend, name).await?;
        let found = store.sync("payments", &rules, 1, SyncRequest::Read).await?;
        store
            .sync("payments", &rules, 1, SyncRequest::Open { epoch: found.epoch })
            .await?;
        Ok(u64::from(found.state == State::Open))
    };

    names_separate(&backend, &unique("names"), visit).await;
    Ok(())
}
