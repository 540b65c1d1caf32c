//! How long a saga waits for a service that is busy, and for its deadline.

use std::{assert_matches, error, fmt, time::Duration};

use saga::{
    Backoff, Call, Engine, Error, Forward, HandlerError, HandlerResult, Memory, RetryClass, Saga,
    SagaOutcome, Step, TokioClock, sub,
};
use tokio::time::{Instant, sleep, timeout};

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const MONTH: Duration = Duration::from_hours(30 * 24);

/// An error like that of a rate limiter.
#[derive(Debug)]
struct Denial(RetryClass);

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the quota is used up")
    }
}

impl error::Error for Denial {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&self.0)
    }
}

fn denial(delay: Duration) -> HandlerError {
    Denial(RetryClass::Limited(delay)).into()
}

fn busy() -> Error {
    Error::transient("429").with_retry_after(MINUTE)
}

async fn postpone(_: &mut u32, _: &Call) -> HandlerResult {
    Err(busy().into())
}

fn open_circuit() -> HandlerError {
    HandlerError::not_sent("the circuit is open", MINUTE)
}

async fn hold_back(_: &mut u32, _: &Call) -> HandlerResult {
    Err(open_circuit())
}

async fn add_one(number: &mut u32, _: &Call) -> HandlerResult {
    *number += 1;
    Ok(())
}

async fn refuse(_: &mut u32, _: &Call) -> HandlerResult {
    Err(Error::permanent("no").into())
}

/// After how many minutes the saga is undone; `None` if it still waits after an hour.
async fn minutes_until_undone(saga: Saga<u32>) -> Option<u64> {
    let start = Instant::now();
    let engine = Engine::builder(saga, (), Memory::new()).clock(TokioClock::new());
    let outcome = timeout(HOUR, engine.build().unwrap().execute("x", 0))
        .await
        .ok()?;

    assert_matches!(outcome, Ok(SagaOutcome::Undone { .. }));
    Some(start.elapsed().as_secs() / 60)
}

#[tokio::test(start_paused = true)]
async fn a_step_before_the_pivot_is_given_up_after_its_limit() {
    let charge = || Step::new("charge", hold_back);
    let ask = || Step::new("ask", postpone);
    let limited = || charge().max_postponement(MINUTE * 5 / 2);

    for (saga, minutes) in [
        (Saga::new([charge()]), Some(5)),
        (Saga::new([charge().retry(Backoff::times(3))]), Some(5)),
        (Saga::new([charge().max_postponement(Duration::ZERO)]), Some(0)),
        (Saga::new([sub("inner", |n| n, Saga::new([limited()]))]), Some(2)),
        // A deadline, or retries without an end, replace only the default.
        (Saga::new([charge()]).deadline(MINUTE * 41 / 2), Some(20)),
        (Saga::new([charge().retry(Backoff::forever())]), None),
        (Saga::new([limited()]).deadline(HOUR), Some(2)),
        (Saga::new([limited().retry(Backoff::forever())]), Some(2)),
        // The default does not apply to a delay that the step asks for.
        (Saga::new([ask()]), None),
        (Saga::new([ask()]).deadline(MINUTE * 41 / 2), Some(20)),
        (Saga::new([ask().max_postponement(MINUTE * 5 / 2)]), Some(2)),
    ] {
        assert_eq!(minutes_until_undone(saga).await, minutes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_that_is_given_up_is_compensated_also_on_the_wall_clock() {
    let charge = Step::new("charge", postpone).max_postponement(5 * MINUTE);
    let saga = Saga::new([charge.undo(add_one)]);
    let engine = Engine::new(saga, (), Memory::new()).unwrap();

    let outcome = timeout(HOUR, engine.execute("x", 0)).await.unwrap().unwrap();
    let SagaOutcome::Undone { value: 1, cause } = outcome else {
        panic!("{outcome:?}");
    };
    assert!(
        cause.to_string().contains("postponed for more than 300s: 429"),
        "{cause}"
    );
}

#[tokio::test(start_paused = true)]
async fn compensations_and_steps_from_the_pivot_on_wait_without_a_limit() {
    let refund = Step::new("charge", add_one)
        .undo(postpone)
        .max_postponement(MINUTE);

    for saga in [
        Saga::new([refund, Step::new("ship", refuse)]),
        Saga::new([
            Step::new("charge", add_one).undo(hold_back),
            Step::new("ship", refuse),
        ]),
        Saga::new([]).pivot([Forward::new("ship", hold_back)]),
        Saga::new([]).pivot([Forward::new("ship", postpone)]),
        Saga::new([]).pivot([Forward::new("ship", add_one), Forward::new("mail", postpone)]),
    ] {
        assert_eq!(minutes_until_undone(saga).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn the_time_that_a_step_runs_before_its_first_postponement_does_not_count() {
    async fn export(_: &mut u32, call: &Call) -> HandlerResult {
        if call.is_first() {
            sleep(10 * MINUTE).await;
            return Err(open_circuit().after_effect());
        }
        Ok(())
    }

    let saga = Saga::new([Step::new("export", export).timeout(60 * MINUTE)]);
    assert!(saga.execute(0).await.unwrap().is_completed());
}

#[tokio::test(start_paused = true)]
async fn a_deadline_follows_the_paused_clock_of_tokio() {
    async fn fail(_: &mut u32, _: &Call) -> HandlerResult {
        Err("down".into())
    }

    let saga = Saga::new([Step::new("charge", fail).retry(Backoff::forever())]).deadline(MINUTE * 21 / 2);
    assert_eq!(minutes_until_undone(saga.clone()).await, Some(10));

    let outcome = timeout(11 * MINUTE, saga.execute(0)).await.unwrap();
    assert_matches!(outcome, Ok(SagaOutcome::Undone { .. }));
}

/// A quota that is free from a time on. Until then, a step gets `error` with the time that is left.
struct Quota {
    free_at: Instant,
    error: fn(Duration) -> HandlerError,
}

async fn use_quota(_: &mut u32, quota: &Call<Quota>) -> HandlerResult {
    match quota.free_at.saturating_duration_since(Instant::now()) {
        Duration::ZERO => Ok(()),
        left => Err((quota.error)(left)),
    }
}

/// Returns the outcome, and after how many seconds it came.
async fn run_with_quota(
    saga: Saga<u32, Quota>,
    free_after: Duration,
    error: fn(Duration) -> HandlerError,
) -> (SagaOutcome<u32>, u64) {
    let start = Instant::now();
    let quota = Quota {
        free_at: start + free_after,
        error,
    };

    let builder = Engine::builder(saga, quota, Memory::new()).clock(TokioClock::new());
    let engine = builder.lease(HOUR).manual_recovery().build().unwrap();
    let outcome = timeout(24 * HOUR, engine.execute("x", 0)).await.unwrap();
    (outcome.unwrap(), start.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn a_step_that_a_monthly_quota_denies_runs_soon_after_a_refund() {
    let step = || Saga::new([Step::new("print", use_quota)]);
    let pivot = || Saga::new([]).pivot([Forward::new("print", use_quota)]);

    // The pauses double from a second, so the first ten take 1,023 s. Each later one takes 900 s.
    for (saga, refund, seconds) in [
        (step(), Duration::from_millis(500), 1),
        (step(), MINUTE, 63),
        (step().deadline(HOUR), 10 * MINUTE, 1_023),
        (pivot(), 10 * HOUR, 1_023 + 39 * 900),
    ] {
        let result = run_with_quota(saga, refund, |_| denial(MONTH)).await;
        assert_eq!(result, (SagaOutcome::Completed(0), seconds));
    }
}

#[tokio::test(start_paused = true)]
async fn a_denial_that_ends_within_the_limit_is_waited_for_exactly() {
    let saga = Saga::new([Step::new("print", use_quota)]);
    let result = run_with_quota(saga, Duration::from_secs(290), denial).await;
    assert_eq!(result, (SagaOutcome::Completed(0), 290));
}

#[tokio::test(start_paused = true)]
async fn a_step_that_stays_denied_is_compensated_within_its_limit() {
    async fn count(undone: &mut u32, _: &Call<Quota>) -> HandlerResult {
        *undone += 1;
        Ok(())
    }
    let print = || Step::new("print", use_quota).undo(count);

    for (step, expected) in [(print(), 255), (print().max_postponement(MINUTE), 31)] {
        let (outcome, seconds) = run_with_quota(Saga::new([step]), MONTH, denial).await;
        assert_matches!(outcome, SagaOutcome::Undone { value: 1, .. });
        assert_eq!(seconds, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_delay_that_a_step_chooses_stays_whole() {
    let errors: [fn(Duration) -> HandlerError; 2] = [
        |_| HandlerError::transient("429").with_retry_after(10 * HOUR),
        |_| denial(MONTH).with_retry_after(10 * HOUR),
    ];

    for error in errors {
        let result = run_with_quota(Saga::new([Step::new("print", use_quota)]), MINUTE, error).await;
        assert_eq!(result, (SagaOutcome::Completed(0), 36_000));
    }
}
