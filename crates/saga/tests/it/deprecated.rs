//! Steps made with `step` and `forward`, which classify errors differently from `Step::new`.

#![expect(deprecated, reason = "these tests cover the old form of steps")]

use std::time::Duration;

use parking_lot::Mutex;
use saga::{
    Backoff, Call, Cause, Engine, Error, Memory, Saga, SagaOutcome, StepError, StepResult, forward, no_undo,
    step,
};
use tokio::time::Instant;

use crate::left::Leaves;

fn busy() -> Error {
    Error::transient("429").with_retry_after(Duration::from_secs(60))
}

#[tokio::test(start_paused = true)]
async fn a_step_with_a_step_result_uses_an_attempt_and_ignores_the_delay() {
    async fn charge(_: &mut u32, _: &Call) -> StepResult {
        Err(busy())?
    }

    let start = Instant::now();
    let saga = Saga::new([step("charge", charge, no_undo).retry(Backoff::times(3))]);
    let cause = Cause::Unknown {
        step: "charge".to_owned(),
        why: busy().to_string(),
    };

    assert_eq!(
        saga.execute(0).await.unwrap(),
        SagaOutcome::Undone { value: 0, cause }
    );
    assert_eq!(start.elapsed(), Duration::from_millis(300));
}

#[tokio::test]
async fn a_step_is_compensated_unless_its_anyhow_error_is_a_refusal() {
    async fn charge(_: &mut bool, bank: &Call<fn() -> anyhow::Result<()>>) -> StepResult {
        bank.services()()?;
        Ok(())
    }

    async fn refund(is_refunded: &mut bool, _: &Call<fn() -> anyhow::Result<()>>) -> StepResult {
        *is_refunded = true;
        Ok(())
    }

    let declines: fn() -> anyhow::Result<()> = || Err(Error::permanent("declined").into());
    let is_away: fn() -> anyhow::Result<()> = || Err(Error::transient("no answer").into());

    for (bank, needs_refund) in [(declines, false), (is_away, true)] {
        let saga = Saga::new([step("charge", charge, refund)]);
        let ended = Engine::new(saga, bank, Memory::new())
            .unwrap()
            .execute("order", false)
            .await
            .unwrap();

        assert!(
            matches!(ended, SagaOutcome::Undone { value, .. } if value == needs_refund),
            "{ended:?}"
        );
    }
}

/// Records the calls. The step `charge` fails with `error`, and so does every compensation named `stubborn`.
struct Shop {
    calls: Mutex<Vec<String>>,
    error: StepError,
}

async fn act(_: &mut u32, shop: &Call<Shop>) -> StepResult {
    let key = shop.key();
    let sign = if key.is_undo { "-" } else { "" };
    shop.calls.lock().push(format!("{sign}{}", key.step));

    match (key.step, key.is_undo) {
        ("charge", false) | ("stubborn", true) => Err(shop.error.clone()),
        _ => Ok(()),
    }
}

fn shop(error: StepError) -> Shop {
    Shop {
        calls: Mutex::default(),
        error,
    }
}

/// Returns the cause for which the saga was undone or parked, and its calls.
async fn run(saga: Saga<u32, Shop>, error: StepError) -> [String; 2] {
    let engine = Engine::new(saga, shop(error), Memory::new()).unwrap();
    let cause = match engine.execute("x", 0).await.unwrap() {
        SagaOutcome::Undone { cause, .. } => cause.to_string(),
        SagaOutcome::Parked { step, why, .. } => format!("{step} is parked: {why}"),
        SagaOutcome::Completed(_) => panic!("the charge fails"),
    };
    [cause, engine.services().calls.lock().join(" ")]
}

#[tokio::test(start_paused = true)]
async fn a_refused_step_is_not_compensated_and_an_unknown_one_is() {
    let saga = Saga::new([
        step("reserve", act, act),
        step("look", act, no_undo),
        step("charge", act, act).retry(Backoff::times(2)),
    ]);
    let invalid = || Error::permanent("no such account");

    assert_eq!(
        run(saga.clone(), invalid().into()).await,
        [
            "charge refused: no such account (invalid)",
            "reserve look charge -reserve"
        ]
    );
    assert_eq!(
        run(saga, StepError::unknown(invalid())).await,
        [
            "charge may have failed: no such account (invalid)",
            "reserve look charge charge -charge -reserve"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_pivot_can_refuse_and_a_call_that_cannot_be_given_up_is_parked() {
    let twice = Backoff::times(2);
    let saga = |first| {
        Saga::new([step(first, act, act).retry_undo(twice)]).pivot([forward("charge", act).retry(twice)])
    };

    for (first, error, expected) in [
        (
            "reserve",
            StepError::refused("no"),
            ["charge refused: no", "reserve charge -reserve"],
        ),
        (
            "reserve",
            StepError::unknown("lost"),
            ["charge is parked: lost", "reserve charge charge"],
        ),
        (
            "stubborn",
            StepError::refused("no"),
            ["stubborn is parked: no", "stubborn charge -stubborn -stubborn"],
        ),
    ] {
        assert_eq!(run(saga(first), error).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_that_is_refused_after_a_crash_is_compensated() {
    let saga = Saga::new([step("charge", act, act)]);
    let log = Memory::new();
    let dying = Engine::new(
        saga.clone(),
        shop(StepError::unknown("lost")),
        Leaves::new(log.clone(), 1),
    );
    dying.unwrap().execute("x", 0).await.unwrap_err();

    let successor = Engine::new(saga, shop(StepError::refused("paid already")), log).unwrap();
    assert_eq!(successor.take_over().await.unwrap().undone, 1);
    assert_eq!(*successor.services().calls.lock(), ["charge", "-charge"]);
}
