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
const RETENTION: Duration = Duration::from_secs(600);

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
