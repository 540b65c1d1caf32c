//! The queue of a semaphore's key: two permits, and a waiter behind them.

use std::{assert_matches, mem, time::Duration};

use rate_limiter::{Refusal, Semaphore};
use tokio::time::timeout;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::CENTURY,
};

const KEY: &str = "tenant-7";

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("semaphores", "de6869ea", Medium::SERVERS, check).written_by(write)]
}

#[expect(clippy::mem_forget, reason = "the tickets have to stay, as after a crash")]
async fn write(location: &Location) -> Result {
    let calls = Semaphore::open(&location.backend, "upstream", 2)
        .await?
        .lease(CENTURY)?;
    for key in [KEY, KEY, "tenant-8"] {
        mem::forget(calls.try_acquire(key).await?);
    }

    let mut waiter = Box::pin(calls.acquire(KEY, CENTURY));
    assert!(timeout(Duration::ZERO, &mut waiter).await.is_err());
    mem::forget(waiter);

    // The waiter has reached the server when a later call for its key returns.
    assert_eq!(calls.held(KEY).await?, 2);
    Ok(())
}

async fn check(location: &Location) -> Result {
    let calls = Semaphore::open(&location.backend, "upstream", 2).await?;
    assert_eq!((calls.held(KEY).await?, calls.held("tenant-8").await?), (2, 1));

    let permit = calls.try_acquire("tenant-8").await?;
    assert_matches!(calls.try_acquire("tenant-8").await, Err(Refusal::Denied(_)));
    permit.release().await?;
    assert_eq!(calls.held("tenant-8").await?, 1);

    let larger = Semaphore::open(&location.backend, "upstream", 10).await?;
    let overtaking = larger.try_acquire(KEY).await;
    assert_matches!(
        overtaking,
        Err(Refusal::Denied(_)),
        "the stored waiter was overtaken"
    );
    Ok(())
}
