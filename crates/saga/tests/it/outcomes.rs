//! What the result of a step means: its error and its delay.

use std::{assert_matches, error, fmt, time::Duration};

use parking_lot::Mutex;
use saga::{Backoff, Call, Engine, Error, HandlerError, HandlerResult, Memory, Saga, SagaOutcome, Step};
use tokio::time::{Instant, timeout};

const MINUTE: Duration = Duration::from_mins(1);

/// The error of a service, with one of ours as its source.
#[derive(Debug)]
struct Bank(Error);

impl fmt::Display for Bank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the bank failed")
    }
}

impl error::Error for Bank {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&self.0)
    }
}

fn busy() -> Error {
    Error::transient("429").with_retry_after(MINUTE)
}

/// Responds to the calls of a step in turn, and notes the attempt of each.
struct Script {
    errors: Mutex<Vec<HandlerError>>,
    attempts: Mutex<Vec<u32>>,
}

async fn scripted(_: &mut bool, script: &Call<Script>) -> HandlerResult {
    script.attempts.lock().push(script.attempt());
    script.errors.lock().pop().map_or(Ok(()), Err)
}

async fn refund(is_refunded: &mut bool, _: &Call<Script>) -> HandlerResult {
    *is_refunded = true;
    Ok(())
}

/// An engine whose step has two attempts, and fails with `errors`.
fn engine(mut errors: Vec<HandlerError>) -> Engine<bool, Script> {
    errors.reverse();
    let script = Script {
        errors: Mutex::new(errors),
        attempts: Mutex::default(),
    };

    let charge = Step::new("charge", scripted)
        .undo(refund)
        .retry(Backoff::times(2));
    Engine::new(Saga::new([charge]), script, Memory::new()).unwrap()
}

/// The reason of a refusal or the outcome in a word, and the attempts.
async fn run(errors: Vec<HandlerError>) -> (String, Vec<u32>) {
    let engine = engine(errors);
    let outcome = match engine.execute("x", false).await.unwrap() {
        SagaOutcome::Completed(_) => "completed".to_owned(),
        SagaOutcome::Undone { value: true, .. } => "refunded".to_owned(),
        SagaOutcome::Undone { cause, .. } => cause.reason().to_owned(),
        SagaOutcome::Parked { .. } => "parked".to_owned(),
    };

    (outcome, engine.services().attempts.lock().clone())
}

#[tokio::test(start_paused = true)]
async fn the_source_of_an_error_decides() {
    let declined = || HandlerError::from(Bank(Error::permanent("declined")));
    let down = || HandlerError::from(Bank(Error::transient("down")));
    let not_sent = || HandlerError::not_sent("the circuit is open", MINUTE);

    for (errors, outcome, attempts) in [
        (vec![declined()], "the bank failed: declined", vec![1]),
        (vec![HandlerError::permanent("sold out")], "sold out", vec![1]),
        (vec![declined().after_effect()], "refunded", vec![1]),
        (vec![down()], "completed", vec![1, 2]),
        (
            vec![down(), HandlerError::transient("down")],
            "refunded",
            vec![1, 2],
        ),
        // The postponed call may have had an effect.
        (vec![busy().into(), declined()], "refunded", vec![1, 1]),
        // A request that was never sent changes nothing about the calls around it.
        (
            vec![not_sent(), declined()],
            "the bank failed: declined",
            vec![1, 1],
        ),
        (
            vec![not_sent().after_effect(), declined()],
            "refunded",
            vec![1, 1],
        ),
        (
            vec![busy().into(), not_sent(), declined()],
            "refunded",
            vec![1; 3],
        ),
        (vec![down(), not_sent(), declined()], "refunded", vec![1, 2, 2]),
        (vec![not_sent(), down(), declined()], "refunded", vec![1, 1, 2]),
    ] {
        assert_eq!(run(errors).await, (outcome.to_owned(), attempts));
    }
}

#[tokio::test(start_paused = true)]
async fn a_postponed_step_waits_and_uses_no_attempt() {
    let start = Instant::now();
    let errors = vec![
        busy().into(),
        Bank(busy()).into(),
        anyhow::Error::from(busy()).into(),
    ];

    assert_eq!(run(errors).await, ("completed".to_owned(), vec![1; 4]));
    assert_eq!(start.elapsed().as_secs(), 180);
}

#[tokio::test(start_paused = true)]
async fn a_cancel_from_another_process_ends_a_long_delay() {
    let engine = engine(vec![busy().with_retry_after(Duration::MAX).into()]);
    timeout(MINUTE, engine.execute("x", false)).await.unwrap_err();

    assert!(saga::SagaLog::cancel(engine.log(), &"x".into()).await.unwrap());
    let outcome = engine.outcome("x", MINUTE).await.unwrap();
    assert_matches!(outcome, Some(SagaOutcome::Undone { value: true, .. }));
}
