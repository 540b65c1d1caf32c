//! Finds sagas whose leases end too late, because the clock was set back after they were written.
//!
//! Such a saga would not become due until the clock has caught up. A *suspect* is a running saga whose
//! last change seems to be in the future. If it does not change for a whole lease, by the monotonic
//! clock, its owner is gone.

use std::mem;

use backends::Result;
use tokio::time::Instant;

use super::{
    Inner, micros,
    owned_saga::with_retries,
    recover::{FAR_FUTURE, PAGE_SIZE},
};
use crate::{Head, ListFilter, SagaLog};

/// The maximum number of suspects that are collected at a time.
const MAX_SUSPECTS: usize = 10 * PAGE_SIZE;

/// Unfinished sagas whose last owner seems to have had a clock that was ahead.
#[derive(Debug, Default)]
pub(super) struct SkewedLeases {
    /// The clock of the engine at the last call of `due`, in microseconds; `None` makes the next call search.
    last: Option<u64>,
    suspects: Vec<Head>,
    /// When the suspects were found.
    since: Option<Instant>,
}

impl SkewedLeases {
    /// Returns the suspects that no owner has renewed for a whole lease. Searches all running sagas for
    /// suspects at the first call, and whenever the clock was set back since the last one.
    pub(super) async fn due<T, S, L: SagaLog>(&mut self, engine: &Inner<T, S, L>) -> Result<Vec<Head>> {
        let now = engine.now();
        if self.last.is_none_or(|last| now < last) {
            self.suspects = suspects(engine, now).await?;
            self.since = Some(Instant::now());
        }

        self.last = Some(now);
        let mut due = Vec::new();
        if !self.suspects.is_empty()
            && self
                .since
                .is_some_and(|since| micros(since.elapsed()) > engine.lease)
        {
            for head in mem::take(&mut self.suspects) {
                // A live owner has renewed its lease by now, which changed the head.
                let stored = engine.log.load(&head.saga).await?;
                due.extend(
                    stored
                        .map(|stored| stored.head)
                        .filter(|current| *current == head),
                );
            }

            // The search may have stopped at `MAX_SUSPECTS`, so the next call searches again.
            self.last = None;
        }

        Ok(due)
    }
}

/// Running sagas whose last change lies more than a lease in the future. The clocks of different machines
/// differ by less.
async fn suspects<T, S, L: SagaLog>(engine: &Inner<T, S, L>, now: u64) -> Result<Vec<Head>> {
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
        heads.retain(|head| head.changed > now.saturating_add(engine.lease));
        suspects.append(&mut heads);

        if suspects.len() >= MAX_SUSPECTS {
            return Ok(suspects);
        }
    }
}
