//! A cancel undoes a saga at every step, during a pause and after a crash.

use std::{assert_matches, sync::Arc, time::Duration};

use parking_lot::Mutex;
use saga::{
    Backoff, Call, Cause, Engine, Forward, HandlerError, HandlerResult, Memory, Saga, SagaOutcome, Step,
};
use tokio::sync::{Notify, Semaphore};

use crate::left::Leaves;

/// Records the steps, and makes each wait for a permit.
struct Gate {
    /// Has a permit for each step that has arrived.
    arrived: Semaphore,
    go: Semaphore,
    calls: Mutex<Vec<String>>,
}

impl Gate {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            arrived: Semaphore::new(0),
            go: Semaphore::new(0),
            calls: Mutex::default(),
        })
    }

    async fn arrival(&self) {
        self.arrived.acquire().await.unwrap().forget();
    }
}

async fn act(_: &mut u32, gate: &Call<Arc<Gate>>) -> HandlerResult {
    gate.calls.lock().push(gate.key().step.to_owned());
    gate.arrived.add_permits(1);
    gate.go.acquire().await?.forget();
    Ok(())
}

async fn undo(_: &mut u32, gate: &Call<Arc<Gate>>) -> HandlerResult {
    gate.calls.lock().push(format!("undo {}", gate.key().step));
    Ok(())
}

fn three() -> Saga<u32, Arc<Gate>> {
    Saga::new([
        Step::new("a", act).undo(undo),
        Step::new("b", act).undo(undo),
        Step::new("c", act).undo(undo),
    ])
}

#[tokio::test]
async fn a_cancel_undoes_at_every_step() {
    for (at, expected) in [
        (1, &["a", "undo a"][..]),
        (2, &["a", "b", "undo b", "undo a"]),
        (3, &["a", "b", "c", "undo c", "undo b", "undo a"]),
    ] {
        let gate = Gate::new();
        let engine = Engine::new(three(), Arc::clone(&gate), Memory::new()).unwrap();
        let running = tokio::spawn({
            let engine = engine.clone();
            async move { engine.execute("x", 0).await }
        });

        for _ in 1..at {
            gate.arrival().await;
            gate.go.add_permits(1);
        }

        gate.arrival().await;
        assert!(engine.cancel("x").await.unwrap());
        gate.go.add_permits(1);

        let ended = running.await.unwrap().unwrap();
        assert_eq!(
            ended,
            SagaOutcome::Undone {
                value: 0,
                cause: Cause::Cancelled
            }
        );

        assert_eq!(*gate.calls.lock(), expected);
        assert!(!engine.cancel("x").await.unwrap(), "it has ended");
        assert_eq!(engine.status("x").await.unwrap().unwrap().outcome(), "undone");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_saga_has_its_outcome_if_the_last_response_of_the_log_is_lost() {
    let gate = Gate::new();
    let log = Leaves::new(Memory::new(), u64::MAX).lose_response_to_end();
    let engine = Engine::new(three(), Arc::clone(&gate), log).unwrap();

    let cancel = async {
        gate.arrival().await;
        assert!(engine.cancel("x").await.unwrap());
        gate.go.add_permits(1);
    };

    let (ended, ()) = tokio::join!(engine.execute("x", 0), cancel);
    let cause = Cause::Cancelled;
    assert_eq!(ended.unwrap(), SagaOutcome::Undone { value: 0, cause });
    assert_eq!(*gate.calls.lock(), ["a", "undo a"]);
}

#[tokio::test]
async fn a_cancel_is_not_forgotten_by_a_crash() {
    let gate = Gate::new();
    let log = Memory::new();
    let one = Engine::new(three(), Arc::clone(&gate), Leaves::new(log.clone(), 2)).unwrap();
    let running = tokio::spawn(async move { one.execute("x", 0).await });
    gate.arrival().await;
    gate.go.add_permits(1);
    gate.arrival().await;

    let two = Engine::new(three(), Arc::clone(&gate), log.clone()).unwrap();
    assert!(two.cancel("x").await.unwrap(), "any process may cancel it");

    // The process ends before it can record the second step as done.
    gate.go.add_permits(1);
    assert!(running.await.unwrap().is_err());

    let recovered = two.take_over().await.unwrap();
    assert_eq!((recovered.undone, recovered.completed), (1, 0));
    assert_eq!(*gate.calls.lock(), ["a", "b", "undo b", "undo a"]);
}

#[tokio::test(start_paused = true)]
async fn a_cancel_ends_the_pause_between_attempts() {
    async fn fails(_: &mut u32, tried: &Call<Arc<Notify>>) -> HandlerResult {
        tried.notify_one();
        Err(HandlerError::transient("no answer"))
    }

    let hour = Duration::from_hours(1);
    let patient = Backoff::forever().first(hour).max_delay(hour);
    let tried = Arc::new(Notify::new());
    let saga = Saga::new([Step::new("a", fails).retry(patient)]);
    let engine = Engine::new(saga, Arc::clone(&tried), Memory::new()).unwrap();
    let start = tokio::time::Instant::now();

    let cancel = async {
        tried.notified().await;
        assert!(engine.cancel("x").await.unwrap());
    };

    let (ended, ()) = tokio::join!(engine.execute("x", 0), cancel);
    assert_matches!(ended, Ok(SagaOutcome::Undone { .. }));
    assert!(start.elapsed() < hour);
}

#[tokio::test]
async fn a_cancel_comes_too_late_behind_the_pivot() {
    let gate = Gate::new();
    let saga =
        Saga::new([Step::new("a", act).undo(undo)]).pivot([Forward::new("b", act), Forward::new("c", act)]);
    let engine = Engine::new(saga, Arc::clone(&gate), Memory::new()).unwrap();

    let cancel = async {
        gate.arrival().await;
        gate.go.add_permits(1);
        gate.arrival().await;
        assert!(engine.cancel("x").await.unwrap());
        gate.go.add_permits(2);
    };

    let (ended, ()) = tokio::join!(engine.execute("x", 0), cancel);
    assert_eq!(ended.unwrap(), SagaOutcome::Completed(0));
}
