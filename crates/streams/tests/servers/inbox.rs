//! The stores of inboxes on every storage.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::time::Duration;

use backends::{Backend, conformance::names_separate};
use streams::{
    ErrorKind, Inbox,
    inbox::{Id, InboxStore as _, SharedInboxStore, conformance},
};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};

#[cfg(feature = "disk")]
mod disk;
#[cfg(feature = "tokio-postgres-0_7")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;

const ID: Id = Id {
    publisher: 7,
    sequence: 1,
};
/// Outlasts a test, and leaves nothing on a shared server for long.
const RETENTION: Duration = Duration::from_mins(10);

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        (Server::Disk, cfg!(feature = "disk")),
        (Server::Redis, cfg!(feature = "redis")),
        (Server::Valkey, cfg!(feature = "redis")),
        (Server::RedisCluster, cfg!(feature = "redis")),
        (Server::Postgres, cfg!(feature = "postgres")),
    ];

    let conformance = on_storages("conformance", &storages, async |text: &str| conforms(text).await);
    let names = on_storages("names_separate", &storages, async |text: &str| names(text).await);

    let mut trials = Trials::default();
    trials.add("stores", conformance.and(names).into());
    #[cfg(feature = "disk")]
    trials.add("disk", disk::trials());
    #[cfg(feature = "tokio-postgres-0_7")]
    trials.add("postgres", postgres::trials());
    #[cfg(feature = "redis")]
    trials.add("redis", redis::trials());
    trials
}

async fn conforms(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let prefix = unique("inbox");

    conformance::check(async |name: &str, retention| {
        SharedInboxStore::open(&backend, &format!("{prefix}.{name}"), retention)
            .await
            .unwrap()
    })
    .await;

    let forgetful = SharedInboxStore::open(&backend, &prefix, Duration::ZERO).await;
    assert_eq!(forgetful.unwrap_err().kind(), ErrorKind::Config);

    // The longest times overflow nothing.
    let store = SharedInboxStore::open(&backend, &prefix, Duration::MAX).await?;
    let _ = store.claim(ID, 1, Duration::MAX).await?;
    Ok(store.release(ID, 1).await?)
}

/// Checks that a claim outlasts its lease by no more than another one if the clock is set back, and that it does not end
/// early. `set_clock_back` has to move the expiry of the claims in `store` an hour ahead.
#[cfg(any(feature = "disk", feature = "redis", feature = "tokio-postgres-0_7"))]
async fn check_claims_after_a_clock_change(
    store: impl streams::inbox::InboxStore,
    set_clock_back: impl AsyncFn(),
) {
    use streams::inbox::Claim;

    const SHORT: Duration = Duration::from_millis(500);
    let living = Id { sequence: 2, ..ID };

    assert_eq!(store.claim(living, 1, RETENTION).await.unwrap(), Claim::Acquired);
    assert_eq!(store.claim(ID, 1, RETENTION).await.unwrap(), Claim::Acquired);
    assert_eq!(store.claim(ID, 1, SHORT).await.unwrap(), Claim::Acquired);
    set_clock_back().await;

    // The lease of a claim's owner counts, not that of the inbox that waits for it.
    assert_eq!(
        store.claim(living, 2, Duration::from_millis(1)).await.unwrap(),
        Claim::Busy
    );
    let inbox = Inbox::new(store).lease(RETENTION);
    let handled = tokio::time::timeout(Duration::from_secs(30), inbox.once(ID, async { Ok(()) })).await;
    assert_eq!(handled.unwrap().unwrap(), Some(()));
    assert_eq!(inbox.store().claim(living, 2, SHORT).await.unwrap(), Claim::Busy);
}

async fn names(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;

    names_separate(&backend, &unique("inbox"), async |name| {
        let inbox = Inbox::new(SharedInboxStore::open(&backend, name, RETENTION).await?);
        let mut found = 0;
        inbox.store().each(&mut |_| found += 1).await?;

        // A service calls an inbox from any task.
        let once = tokio::spawn(async move { inbox.once(ID, async { Ok(()) }).await });
        assert_eq!(once.await.unwrap()?.is_some(), found == 0);
        Ok(found)
    })
    .await;
    Ok(())
}
