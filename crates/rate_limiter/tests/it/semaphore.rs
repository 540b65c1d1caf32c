//! The settings of a semaphore, and the storages that it opens on. `tests/servers` has its conformance suite.

use std::time::Duration;

use backends::{Storage, conformance::kind_of};
use rate_limiter::{Backend, ErrorKind, Semaphore};
use testkit::Scratch;

#[tokio::test]
async fn a_limit_of_zero_and_an_impossible_lease_are_rejected() {
    let backend = Backend::from(Storage::Memory);
    assert_eq!(
        kind_of(Semaphore::open(&backend, "calls", 0).await),
        ErrorKind::Config
    );

    let semaphore = Semaphore::open(&backend, "calls", u32::MAX).await.unwrap();
    for lease in [Duration::ZERO, Duration::from_millis(99), Duration::MAX] {
        assert_eq!(kind_of(semaphore.clone().lease(lease)), ErrorKind::Config);
    }
    assert!(semaphore.lease(Duration::from_millis(100)).is_ok());
}

#[tokio::test]
async fn a_directory_keeps_permits_in_memory_and_other_storages_are_unsupported() {
    let without_storage = Backend::from_iter([]);
    assert_eq!(
        kind_of(Semaphore::open(&without_storage, "calls", 1).await),
        ErrorKind::Unsupported
    );

    // Another crate may have enabled directories.
    if Storage::COMPILED.contains(&"disk") {
        let scratch = Scratch::new().unwrap();
        let backend = Backend::open(&scratch.path().to_string_lossy()).await.unwrap();
        let open = async || Semaphore::open(&backend, "calls", 1).await.unwrap();

        let _permit = open().await.try_acquire("ann").await.unwrap();
        assert_eq!(open().await.held("ann").await.unwrap(), 1);
    }
}

#[tokio::test]
async fn a_permit_in_memory_outlives_a_burst_of_other_keys() {
    let semaphore = Semaphore::open(&Storage::Memory.into(), "calls", 1)
        .await
        .unwrap();
    let permit = semaphore.try_acquire("ann").await.unwrap();

    let mut burst = Vec::new();
    for key in 0..20_000_u32 {
        burst.push(semaphore.try_acquire(key.to_be_bytes()).await.unwrap());
    }
    drop(burst);

    assert_eq!(semaphore.held("ann").await.unwrap(), 1);
    drop(permit);
    assert_eq!(semaphore.held("ann").await.unwrap(), 0);
}
