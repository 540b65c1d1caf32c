//! Finds sagas whose leases end too late, because the clock was set back after they were written.
//!
//! Such a saga would not be recovered until the clock has caught up. A *suspect* is a running saga whose
//! last change seems to be in the future. If it does not change for a whole lease, by the monotonic
//! clock, its owner is gone.

use std::mem;

use backends::Result;
use tokio::time::Instant;

use super::{
    Inner,
    listing::{FAR_FUTURE, PAGE_SIZE},
    micros,
    owned_saga::with_retries,
};
use crate::{Head, ListFilter, SagaLog};

/// The maximum number of suspects that are collected at a time.
const MAX_SUSPECTS: usize = 10 * PAGE_SIZE;

/// Unfinished sagas whose last owner seems to have had a clock that was ahead.
#[derive(Debug, Default)]
pub(super) struct SkewedLeases {
    /// The clock of the engine at the last call of `find_abandoned`, in microseconds; `None` makes the next
    /// call search.
    last_check: Option<u64>,
    suspects: Vec<Head>,
    /// When the suspects were found.
    found_at: Option<Instant>,
}

impl SkewedLeases {
    /// Returns the suspects that no owner has renewed for a whole lease. Searches all running sagas for
    /// suspects at the first call, and whenever the clock was set back since the last one.
    pub(super) async fn find_abandoned<T, S, L: SagaLog>(
        &mut self,
        engine: &Inner<T, S, L>,
    ) -> Result<Vec<Head>> {
        let now = engine.now();
        let needs_search = self.last_check.is_none_or(|last_check| now < last_check);
        if needs_search {
            self.suspects = find_suspects(engine, now).await?;
            self.found_at = Some(Instant::now());
        }
        self.last_check = Some(now);

        let has_lease_passed = self
            .found_at
            .is_some_and(|found_at| micros(found_at.elapsed()) > engine.lease_micros);
        if self.suspects.is_empty() || !has_lease_passed {
            return Ok(Vec::new());
        }

        // The next call searches again: the search may have stopped at `MAX_SUSPECTS`, and a load may fail.
        self.last_check = None;

        let mut abandoned = Vec::new();
        for suspect in mem::take(&mut self.suspects) {
            // A live owner has renewed its lease by now, which changed the head. An unchanged head means that
            // the owner is gone.
            if let Some(stored) = engine.log.load(&suspect.saga).await?
                && stored.head == suspect
            {
                abandoned.push(suspect);
            }
        }
        Ok(abandoned)
    }
}

/// Running sagas whose last change lies more than a lease in the future. The clocks of different machines
/// differ by less.
async fn find_suspects<T, S, L: SagaLog>(engine: &Inner<T, S, L>, now: u64) -> Result<Vec<Head>> {
    let mut suspects = Vec::new();
    let mut after = None;
    loop {
        // Every lease ends before `FAR_FUTURE`, so this lists all running sagas.
        let mut heads = with_retries(|| {
            engine
                .log
                .list(ListFilter::Due(FAR_FUTURE), after.as_ref(), PAGE_SIZE)
        })
        .await?;
        let Some(last) = heads.last() else {
            return Ok(suspects);
        };

        after = Some(last.saga.clone());
        heads.retain(|head| head.changed > now.saturating_add(engine.lease_micros));
        suspects.append(&mut heads);

        if suspects.len() >= MAX_SUSPECTS {
            return Ok(suspects);
        }
    }
}
