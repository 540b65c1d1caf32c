//! Writes the records of a running saga again after the log has lost them, as in a failover to a replica that
//! lagged.
//!
//! The log rejects the next append of such a saga as it rejects that of a former owner. But nobody else would
//! finish it, so its owner keeps a copy of its records.

use std::time::Duration;

use backends::{Error, ErrorKind, Result, Retry};

use super::{Inner, micros, owned_saga::with_retries};
use crate::{
    Phase, SagaId, SagaLog,
    backend::{Append, Lease, Stored},
    codec::{Reader, put_bytes},
    telemetry,
};

/// How soon an engine without a retention expects that another engine may remove a finished saga.
const ASSUMED_RETENTION: Duration = Duration::from_hours(7 * 24);

/// The records that the log has acknowledged, each after its length.
#[derive(Clone, Debug)]
pub(super) struct Records(Vec<u8>);

/// What an owner knows of its saga.
pub(super) struct OwnCopy<'a> {
    pub(super) saga: &'a SagaId,
    pub(super) epoch: u64,
    /// The lease that the log has last acknowledged.
    pub(super) lease: Lease,
    pub(super) records: Records,
    pub(super) is_cancelled: bool,
}

impl Records {
    pub(super) fn new<R: AsRef<[u8]>>(records: &[R]) -> Self {
        // Most sagas need no second allocation.
        let mut all = Self(Vec::with_capacity(512));
        for record in records {
            all.push(record.as_ref());
        }
        all
    }

    pub(super) fn push(&mut self, record: &[u8]) {
        put_bytes(&mut self.0, record);
    }

    fn to_vec(&self) -> Vec<&[u8]> {
        let mut reader = Reader::new(&self.0);
        std::iter::from_fn(|| reader.bytes()).collect()
    }
}

/// Called after the log has rejected an append. Restores what the log has lost, and returns the epoch in which
/// the owner continues. Returns `None` if the saga has another owner, or has ended.
pub(super) async fn restore<T, S, L: SagaLog>(
    engine: &Inner<T, S, L>,
    own: &OwnCopy<'_>,
) -> Result<Option<u64>> {
    let records = own.records.to_vec();
    let stored = with_retries(|| engine.log.load(own.saga)).await?;
    let kept = stored.as_ref().map_or(0, |stored| stored.records.len());

    let epoch = match &stored {
        None => begin_again(engine, own, records[0]).await?,
        Some(stored) if is_earlier_state(stored, own, &records) => claim_again(engine, own, stored).await?,
        Some(_) => None,
    };
    let Some(epoch) = epoch else { return Ok(None) };

    if kept < records.len() {
        let backend = engine.log.capability().backend;
        telemetry::records_lost(backend, &engine.name, own.saga, records.len() - kept);
    }

    // The log has the first record by now.
    for (index, record) in records.iter().enumerate().skip(kept.max(1)) {
        let at = engine.now();
        let append = Append {
            epoch,
            index: index as u64,
            record: Some(record),
            phase: Phase::Running,
            until: Some(at + engine.lease_micros),
            at,
        };
        with_retries(|| engine.log.append(own.saga, append)).await?;
    }

    if own.is_cancelled {
        with_retries(|| engine.log.cancel(own.saga)).await?;
    }
    Ok(Some(epoch))
}

/// Whether `stored` is the saga as it once was, and nobody else has continued from there.
fn is_earlier_state(stored: &Stored, own: &OwnCopy<'_>, records: &[&[u8]]) -> bool {
    let head = &stored.head;
    let is_own_epoch = head.epoch == own.epoch && head.lease.owner == own.lease.owner;
    let is_prefix =
        stored.records.len() <= records.len() && stored.records.iter().zip(records).all(|(a, b)| a == b);

    (is_own_epoch || head.epoch < own.epoch) && is_prefix && head.phase != Phase::Ended
}

/// Begins a saga that the log does not have, and returns its epoch.
async fn begin_again<T, S, L: SagaLog>(
    engine: &Inner<T, S, L>,
    own: &OwnCopy<'_>,
    first_record: &[u8],
) -> Result<Option<u64>> {
    // After so long, another owner may have ended the saga, and the log may have forgotten it. A log in
    // memory loses nothing, but evicts ended sagas at any time.
    let at = engine.now();
    let last_renewal = own.lease.until.saturating_sub(engine.lease_micros);
    let capability = engine.log.capability();
    let retention = engine.retention.unwrap_or(ASSUMED_RETENTION);
    if !capability.durable || at >= last_renewal + micros(retention) {
        let why = format!(
            "saga {} is no longer in the log: it has finished and was removed",
            own.saga
        );
        let error = Error::new(ErrorKind::Conflict, capability.backend, "append", why);
        return Err(error.with_retry(Retry::Never));
    }

    let lease = new_lease(engine, own);
    let has_begun = with_retries(|| engine.log.begin(own.saga, &lease, first_record, at)).await?;
    Ok(has_begun.then_some(1))
}

/// Repeats the claim of this owner if the log has lost it, and returns the epoch.
async fn claim_again<T, S, L: SagaLog>(
    engine: &Inner<T, S, L>,
    own: &OwnCopy<'_>,
    stored: &Stored,
) -> Result<Option<u64>> {
    if stored.head.epoch == own.epoch {
        return Ok(Some(own.epoch));
    }

    let claimed = engine.log.claim(&stored.head, &new_lease(engine, own)).await?;
    let unchanged = claimed.filter(|claimed| claimed.head.length == stored.head.length);
    Ok(unchanged.map(|claimed| claimed.head.epoch))
}

fn new_lease<T, S, L>(engine: &Inner<T, S, L>, own: &OwnCopy<'_>) -> Lease {
    Lease {
        until: engine.now() + engine.lease_micros,
        ..own.lease.clone()
    }
}
