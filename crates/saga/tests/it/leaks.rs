//! Sagas that have come and gone leave no memory behind.

#[path = "../../../backends/tests/shared/heap.rs"]
mod heap;

use std::{assert_matches, time::Duration};

use heap::assert_no_leak;
use saga::{
    Backoff, Barrier, Call, Engine, HandlerError, HandlerResult, Key, Memory, Saga, SagaOutcome, Step,
    TokioClock,
};

/// So short that the log has only a few sagas at a time.
const MOMENT: Duration = Duration::from_millis(150);

#[tokio::test(start_paused = true)]
async fn sagas_that_were_retried_and_awaited_once_their_retention_is_over() {
    async fn fails_once(_: &mut u64, call: &Call<()>) -> HandlerResult {
        if call.attempt() == 1 {
            return Err(HandlerError::transient("busy"));
        }
        Ok(())
    }

    let saga = Saga::new([Step::new("pay", fails_once).retry(Backoff::times(2))]);
    let builder = Engine::builder(saga, (), Memory::new()).clock(TokioClock::new());
    let engine = builder.retention(MOMENT).build().unwrap();
    let watcher = engine.clone();
    tokio::spawn(async move { watcher.watch(MOMENT).await });

    assert_no_leak(async |id| {
        let (first, second) = tokio::join!(engine.execute(id, 0), engine.execute_or_join(id, 0));
        for outcome in [first, second] {
            assert_matches!(outcome, Ok(SagaOutcome::Completed(_)));
        }
    })
    .await;
}

#[tokio::test]
async fn steps_that_a_barrier_has_forgotten() {
    let barrier = Barrier::with_capacity(10);

    assert_no_leak(async |saga| {
        let key = Key {
            saga: &saga.to_string(),
            step: "pay",
            is_undo: false,
        };
        barrier.act(key, || Ok(())).unwrap();
    })
    .await;
}
