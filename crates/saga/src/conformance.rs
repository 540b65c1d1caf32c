//! The test cases that every implementation of [`SagaLog`](crate::SagaLog) must pass.
//!
//! Run each of the [`cases()`] with a new [`Fixture`], which holds an empty log, a second handle to it, and a
//! log with a different name on the same backend. A case panics if the log violates the
//! [contract](crate::SagaLog).

#![expect(
    clippy::unwrap_used,
    reason = "a case panics when the log breaks the contract"
)]

use std::sync::Arc;

use crate::{
    DynSagaLog, Head, ListFilter, Phase, SagaId,
    backend::{Append, Capability, Lease, Stored},
};

mod interrupts;
mod lists;
mod owners;
mod records;
mod releases;
mod retention;
mod scenario;
mod starts;

/// The saga logs that a test case runs against.
#[derive(Clone, Debug)]
pub struct Fixture {
    log: Arc<dyn DynSagaLog>,
    /// A second handle on `log`, as another process would have it.
    second_handle: Arc<dyn DynSagaLog>,
    /// A log of another name on the same backend.
    separate_log: Arc<dyn DynSagaLog>,
}

backends::conformance_case!(Fixture, Capability);

/// Returns all test cases for a saga log.
#[must_use]
pub fn cases() -> Vec<Case> {
    [
        records::cases(),
        owners::cases(),
        lists::cases(),
        releases::cases(),
        retention::cases(),
        starts::cases(),
        interrupts::cases(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

impl Fixture {
    /// Creates a fixture for one test case.
    ///
    /// `log` and `second_handle` are two handles to the same empty log, as two processes would have.
    /// `separate_log` is a log with a different name on the same backend.
    pub fn new(
        log: Arc<dyn DynSagaLog>,
        second_handle: Arc<dyn DynSagaLog>,
        separate_log: Arc<dyn DynSagaLog>,
    ) -> Self {
        Self {
            log,
            second_handle,
            separate_log,
        }
    }

    /// Begins a saga that the owner `one` holds until the time 100.
    async fn begin(&self, saga: &str) -> SagaId {
        let saga = saga.into();
        assert!(
            self.log
                .begin(&saga, &lease("one", 100), b"first", 1)
                .await
                .unwrap()
        );

        saga
    }

    /// Claims a saga through the second handle, for the owner `two` until the time 300.
    async fn take_over(&self, saga: &SagaId) -> Stored {
        let head = self.head(saga).await;
        let claimed = self.second_handle.claim(&head, &lease("two", 300)).await.unwrap();
        claimed.unwrap()
    }

    async fn head(&self, saga: &SagaId) -> Head {
        self.log.load(saga).await.unwrap().unwrap().head
    }

    async fn records(&self, saga: &SagaId) -> Vec<Vec<u8>> {
        self.log.load(saga).await.unwrap().unwrap().records
    }
}

fn lease(owner: &str, until: u64) -> Lease {
    Lease {
        owner: owner.into(),
        until,
    }
}

/// The arguments to append the record `index`, counted from 0, in epoch 1 at the time 2. The saga keeps
/// running, and its lease stays.
const fn append_at(index: u64, record: &[u8]) -> Append<'_> {
    Append {
        epoch: 1,
        index,
        record: Some(record),
        phase: Phase::Running,
        until: None,
        at: 2,
    }
}

/// Lists the ids of `filter`, page by page.
async fn list_ids(log: &Arc<dyn DynSagaLog>, filter: ListFilter, page_size: usize) -> Vec<String> {
    let mut ids = Vec::new();
    let mut after = None;
    loop {
        let heads = log.list(filter, after.as_ref(), page_size).await.unwrap();
        assert!(heads.len() <= page_size);
        let Some(last) = heads.last() else { return ids };
        after = Some(last.saga.clone());
        ids.extend(heads.iter().map(|head| head.saga.to_string()));
    }
}
