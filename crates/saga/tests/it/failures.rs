//! Which calls follow when a step, a pivot or a compensation fails.

use parking_lot::Mutex;
use saga::{Backoff, Call, Engine, Error, Forward, HandlerResult, Memory, Saga, SagaOutcome, Step};

use crate::left::Leaves;

/// Records the calls. The step `charge` fails with `error`, and so does every compensation named `stubborn`.
struct Shop {
    calls: Mutex<Vec<String>>,
    error: Error,
}

async fn act(_: &mut u32, shop: &Call<Shop>) -> HandlerResult {
    let key = shop.key();
    let sign = if key.is_undo { "-" } else { "" };
    shop.calls.lock().push(format!("{sign}{}", key.step));

    match (key.step, key.is_undo) {
        ("charge", false) | ("stubborn", true) => Err(shop.error.clone().into()),
        _ => Ok(()),
    }
}

fn shop(error: Error) -> Shop {
    Shop {
        calls: Mutex::default(),
        error,
    }
}

/// Returns the cause for which the saga was undone or parked, and its calls.
async fn run(saga: Saga<u32, Shop>, error: Error) -> [String; 2] {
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
        Step::new("reserve", act).undo(act),
        Step::new("look", act),
        Step::new("charge", act).undo(act).retry(Backoff::times(2)),
    ]);
    let invalid = || Error::permanent("no such account");

    assert_eq!(
        run(saga.clone(), invalid()).await,
        ["charge refused: no such account", "reserve look charge -reserve"]
    );
    assert_eq!(
        run(saga, Error::transient(invalid())).await,
        [
            "charge may have failed: no such account",
            "reserve look charge charge -charge -reserve"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_pivot_can_refuse_and_a_call_that_cannot_be_given_up_is_parked() {
    let twice = Backoff::times(2);
    let saga = |first| {
        Saga::new([Step::new(first, act).undo(act).retry_undo(twice)])
            .pivot([Forward::new("charge", act).retry(twice)])
    };

    for (first, error, expected) in [
        (
            "reserve",
            Error::permanent("no"),
            ["charge refused: no", "reserve charge -reserve"],
        ),
        (
            "reserve",
            Error::transient("lost"),
            ["charge is parked: lost", "reserve charge charge"],
        ),
        (
            "stubborn",
            Error::permanent("no"),
            ["stubborn is parked: no", "stubborn charge -stubborn -stubborn"],
        ),
    ] {
        assert_eq!(run(saga(first), error).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_that_is_refused_after_a_crash_is_compensated() {
    let saga = Saga::new([Step::new("charge", act).undo(act)]);
    let log = Memory::new();
    let dying = Engine::new(
        saga.clone(),
        shop(Error::transient("lost")),
        Leaves::new(log.clone(), 1),
    );
    dying.unwrap().execute("x", 0).await.unwrap_err();

    let successor = Engine::new(saga, shop(Error::permanent("paid already")), log).unwrap();
    assert_eq!(successor.take_over().await.unwrap().undone, 1);
    assert_eq!(*successor.services().calls.lock(), ["charge", "-charge"]);
}
