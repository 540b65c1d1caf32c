//! A request that was never sent needs no compensation, unless another request of the step may have been sent.

use std::{assert_matches, collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use saga::{
    Backoff, Call, Cause, Engine, Forward, HandlerError, HandlerResult, Memory, Saga, SagaLog, SagaOutcome,
    Step, TokioClock,
};
use tokio::time::{Instant, timeout};

use crate::left::Leaves;

const MINUTE: Duration = Duration::from_mins(1);

/// The errors of the next charges. After the last one, the circuit stays open.
type Bank = Mutex<VecDeque<HandlerError>>;
/// The compensations that were called.
type Undone = Vec<String>;

#[tokio::test(start_paused = true)]
async fn a_step_that_is_given_up_is_compensated_only_if_it_may_have_sent_a_request() {
    let busy = || HandlerError::transient("429").with_retry_after(20 * MINUTE);

    for (errors, minutes, undone) in [
        (vec![], 5, "reserve"),
        (vec![open_circuit().after_effect()], 5, "charge reserve"),
        // A failed probe of the circuit does not restart the 5 minutes, but a delay that the step asks for does.
        (vec![open_circuit(), "timed out".into()], 4, "charge reserve"),
        (vec![open_circuit(), busy()], 26, "charge reserve"),
    ] {
        let start = Instant::now();
        let outcome = engine(order(), errors, Memory::new())
            .execute("x", vec![])
            .await
            .unwrap();
        assert_eq!(
            (start.elapsed().as_secs() / 60, outcome.value().join(" ").as_str()),
            (minutes, undone)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_or_a_cancel_does_not_compensate_a_step_that_was_never_sent() {
    let hurried = engine(order().deadline(MINUTE * 5 / 2), vec![], Memory::new());
    let overdue = hurried.execute("x", vec![]).await.unwrap();

    let engine = engine(order(), vec![], Memory::new());
    timeout(MINUTE / 2, engine.execute("x", vec![]))
        .await
        .unwrap_err();
    assert!(engine.cancel("x").await.unwrap());
    let cancelled = engine.outcome("x", MINUTE).await.unwrap().unwrap();

    for outcome in [overdue, cancelled] {
        assert_eq!(outcome.value(), &["reserve"]);
        assert_matches!(&outcome, SagaOutcome::Undone { cause: Cause::Refused { why, .. }, .. } if why.contains("circuit"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_pivot_that_declines_its_first_request_is_not_parked() {
    let saga = Saga::new([Step::new("reserve", reserve).undo(undo)]).pivot([Forward::new("charge", charge)]);
    let errors = vec![
        open_circuit(),
        open_circuit(),
        HandlerError::permanent("declined"),
    ];

    let engine = engine(saga, errors, Memory::new());
    let outcome = timeout(3 * MINUTE, engine.execute("x", vec![]))
        .await
        .unwrap()
        .unwrap();
    assert_matches!(&outcome, SagaOutcome::Undone { value, .. } if value == &["reserve"]);
}

#[tokio::test(start_paused = true)]
async fn after_a_crash_the_step_that_was_in_progress_counts_as_sent() {
    // The first owner exits after this many records: during the reservation, or during the charge.
    for (records, undone) in [(1, "reserve"), (2, "charge reserve")] {
        let log = Memory::new();
        let dying = engine(order(), vec![], Leaves::new(log.clone(), records));
        dying.execute("x", vec![]).await.unwrap_err();

        let successor = engine(order(), vec![], log);
        assert_eq!(successor.take_over().await.unwrap().undone, 1);
        let outcome = successor.outcome("x", MINUTE).await.unwrap().unwrap();
        assert_eq!(outcome.value().join(" "), undone);
    }
}

fn engine<L: SagaLog>(
    saga: Saga<Undone, Bank>,
    errors: Vec<HandlerError>,
    log: L,
) -> Engine<Undone, Bank, L> {
    let builder = Engine::builder(saga, Mutex::new(errors.into()), log);
    builder
        .clock(TokioClock::new())
        .manual_recovery()
        .build()
        .unwrap()
}

fn order() -> Saga<Undone, Bank> {
    Saga::new([
        Step::new("reserve", reserve).undo(undo),
        Step::new("charge", charge).undo(undo).retry(Backoff::times(2)),
    ])
}

fn open_circuit() -> HandlerError {
    HandlerError::not_sent("the circuit is open", MINUTE)
}

async fn reserve(_: &mut Undone, _: &Call<Bank>) -> HandlerResult {
    Ok(())
}

async fn charge(_: &mut Undone, bank: &Call<Bank>) -> HandlerResult {
    Err(bank.lock().pop_front().unwrap_or_else(open_circuit))
}

async fn undo(undone: &mut Undone, call: &Call<Bank>) -> HandlerResult {
    undone.push(call.key().step.to_owned());
    Ok(())
}
