//! Counts the parked sagas, and resumes those that another release has parked for lack of code.
//!
//! A *pass* lists all parked sagas, and may be spread over several visits. The code of an engine never
//! changes, so a saga that it cannot resume is read only once.

use std::{collections::HashSet, mem};

use backends::{__private::json, ErrorKind, Result};

use super::{Inner, Value, listing::PAGE_SIZE, owned_saga::with_retries, recover::release_of};
use crate::{
    Head, ListFilter, SagaId, SagaLog,
    crashes::Crashes,
    operator::write_decision,
    record::Event,
    recovery::{Orphan, can_resume},
    replay::Replay,
    telemetry,
};

#[derive(Debug, Default)]
pub(super) struct ParkedSagas {
    /// The last saga that this pass has visited.
    after: Option<SagaId>,
    /// The sagas that this pass has left parked, each with the number of its records.
    this_pass: HashSet<(SagaId, u64)>,
    last_pass: HashSet<(SagaId, u64)>,
}

impl ParkedSagas {
    /// Continues the pass until its end, or for at most `limit` sagas. After an error, the next visit
    /// continues at the same saga.
    pub(super) async fn visit<T: Value, S, L: SagaLog>(
        &mut self,
        engine: &Inner<T, S, L>,
        mut limit: usize,
    ) -> Result<()> {
        while limit > 0 {
            let after = self.after.as_ref();
            let heads =
                with_retries(|| engine.log.list(ListFilter::Parked, after, limit.min(PAGE_SIZE))).await?;
            if heads.is_empty() {
                telemetry::parked_now(
                    engine.log.capability().backend,
                    &engine.name,
                    self.this_pass.len(),
                );
                self.last_pass = mem::take(&mut self.this_pass);
                self.after = None;
                break;
            }

            limit = limit.saturating_sub(heads.len());
            for head in heads {
                let key = (head.saga.clone(), head.length);
                if self.last_pass.contains(&key) || !resume(engine, &head).await? {
                    self.this_pass.insert(key);
                }
                self.after = Some(head.saga);
            }
        }

        Ok(())
    }
}

/// Makes a parked saga due again if it only needs this release. Returns `false` if it is left to an operator.
async fn resume<T: Value, S, L: SagaLog>(engine: &Inner<T, S, L>, head: &Head) -> Result<bool> {
    // The engine that began a saga had all of its code.
    if head.epoch == 1 {
        return Ok(false);
    }

    let stored = engine.log.load(&head.saga).await?;
    let Some(stored) = stored.filter(|stored| stored.head == *head) else {
        return Ok(true);
    };
    let Ok(replay) = Replay::of(&stored, engine.log.capability().backend) else {
        return Ok(false);
    };

    let saga = Orphan {
        head,
        plan: &replay.plan,
        state: replay.progress.state,
        value_error: None,
        crashes: Crashes::default(),
    };
    let is_readable = json::from_slice::<T>(&replay.value).is_ok();
    if !is_readable || !can_resume(saga, &replay.progress.stuck, &release_of(engine)) {
        return Ok(false);
    }

    match write_decision(
        &engine.log,
        engine.now(),
        "recover",
        head,
        &replay,
        &[Event::Retried],
    )
    .await
    {
        // A conflict means that another engine or an operator came first.
        Err(error) if error.kind() != ErrorKind::Conflict => Err(error),
        _ => Ok(true),
    }
}
