//! Finds sagas whose leases end too late, because the clock was set back after they were written.

use std::mem;

use backends::Result;
use tokio::time::Instant;

use super::{
    Inner, micros,
    owned_saga::with_retries,
    recover::{FAR, PAGE},
};
use crate::{Head, SagaLog, Which};

/// The most suspects that are collected at a time.
const MOST: usize = 10 * PAGE;

/// Unfinished sagas whose last owner seems to have had a clock that was ahead.
#[derive(Debug, Default)]
pub(super) struct SkewedLeases {
    /// The time of the last call.
    last: Option<u64>,
    suspects: Vec<Head>,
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
                due.extend(stored.map(|stored| stored.head).filter(|now| *now == head));
            }

            // The search may have stopped at `MOST`, so the next call searches again.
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
        let mut heads = with_retries(|| engine.log.list(Which::Due(FAR), after.as_ref(), PAGE)).await?;
        let Some(last) = heads.last() else {
            return Ok(suspects);
        };

        after = Some(last.saga.clone());
        heads.retain(|head| head.changed > now.saturating_add(engine.lease));
        suspects.append(&mut heads);

        if suspects.len() >= MOST {
            return Ok(suspects);
        }
    }
}
