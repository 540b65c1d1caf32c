//! Closing a store.
//!
//! These are conformance cases. `fixture.store` and `fixture.other` are two handles on one store, as two
//! processes would have them.

use std::{sync::Arc, time::Duration};

use super::{Case, Fixture, error_kind, expect_ok, new_events, stream_id, with_timeout};
use crate::{AppendError, Checkpoint, CommandId, ErrorKind, Polling};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_store_is_well,
        after_the_end_nothing_is_taken,
        closing_reaches_waiting_callers
    ]
}

async fn a_store_is_well(fixture: Fixture) {
    expect_ok(fixture.store.health().await);
}

async fn after_the_end_nothing_is_taken(fixture: Fixture) {
    fixture.append("a", 0, &["1"]).await;
    // Closing twice is no error.
    expect_ok(fixture.store.close().await);
    expect_ok(fixture.store.close().await);

    match fixture
        .store
        .append(&stream_id("a"), 1, &new_events(&["2"], None))
        .await
    {
        Err(AppendError::Failed(error)) => assert_eq!(error.kind(), ErrorKind::Closed),
        other => panic!("expected an error, got {other:?}"),
    }

    assert_eq!(
        error_kind(fixture.store.read(&stream_id("a"), 0, 1).await),
        ErrorKind::Closed
    );
    assert_eq!(
        error_kind(fixture.store.read_shard(0, 0, 1).await),
        ErrorKind::Closed
    );
    assert_eq!(
        error_kind(fixture.store.find(&stream_id("a"), CommandId(1)).await),
        ErrorKind::Closed
    );
    assert_eq!(error_kind(fixture.store.health().await), ErrorKind::Closed);
}

async fn closing_reaches_waiting_callers(fixture: Fixture) {
    let store = Arc::clone(&fixture.store);
    let mut waiting = tokio::spawn(async move {
        store
            .wait_for_events(&Checkpoint::default(), Polling::default())
            .await
    });
    // The store is empty, so the call is still waiting when the store is closed.
    assert!(
        tokio::time::timeout(Duration::from_millis(10), &mut waiting)
            .await
            .is_err()
    );

    expect_ok(fixture.store.close().await);
    assert_eq!(
        error_kind(expect_ok(with_timeout("the end", waiting).await)),
        ErrorKind::Closed
    );
}
