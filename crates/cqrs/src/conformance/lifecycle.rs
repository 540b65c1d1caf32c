//! Closing a store.
//!
//! These are conformance cases. `f.store` and `f.other` are two handles on one store, as two processes
//! would have them. `done` unwraps a result.

use std::{sync::Arc, time::Duration};

use super::{Case, Fixture, done, id, kind_of, new_events, with_timeout};
use crate::{AppendError, Checkpoint, CommandId, ErrorKind};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_store_is_well,
        after_the_end_nothing_is_taken,
        closing_reaches_waiting_callers
    ]
}

async fn a_store_is_well(f: Fixture) {
    done(f.store.health().await);
}

async fn after_the_end_nothing_is_taken(f: Fixture) {
    f.append("a", 0, &["1"]).await;
    done(f.store.close().await);
    done(f.store.close().await);

    match f.store.append(&id("a"), 1, &new_events(&["2"], None)).await {
        Err(AppendError::Failed(error)) => assert_eq!(error.kind(), ErrorKind::Closed),
        other => panic!("expected an error, got {other:?}"),
    }

    assert_eq!(kind_of(f.store.read(&id("a"), 0, 1).await), ErrorKind::Closed);
    assert_eq!(kind_of(f.store.read_shard(0, 0, 1).await), ErrorKind::Closed);
    assert_eq!(
        kind_of(f.store.find(&id("a"), CommandId(1)).await),
        ErrorKind::Closed
    );
    assert_eq!(kind_of(f.store.health().await), ErrorKind::Closed);
}

async fn closing_reaches_waiting_callers(f: Fixture) {
    let store = Arc::clone(&f.store);
    let mut waiting = tokio::spawn(async move { store.news(&Checkpoint::default()).await });
    assert!(
        tokio::time::timeout(Duration::from_millis(10), &mut waiting)
            .await
            .is_err()
    );

    done(f.store.close().await);
    assert_eq!(
        kind_of(done(with_timeout("the end", waiting).await)),
        ErrorKind::Closed
    );
}
