//! The simple case, and the consequences of each result of a step.

use std::{assert_matches, time::Duration};

use parking_lot::Mutex;
use saga::{
    Backoff, Call, Cause, Engine, ErrorKind, Forward, HandlerError, HandlerResult, Memory, Saga, SagaOutcome,
    Step,
};
use serde::{Deserialize, Serialize};

/// The value that is passed from step to step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Order {
    cents: u64,
    seat: Option<u32>,
    payment: Option<String>,
}

/// Records the calls, and says which steps fail.
#[derive(Default)]
struct Shop {
    calls: Mutex<Vec<String>>,
    fails: Option<Failing>,
}

#[derive(Clone, Copy)]
struct Failing {
    step: &'static str,
    how: fn() -> HandlerError,
    /// How many attempts fail.
    times: u32,
}

impl Shop {
    fn failing(step: &'static str, how: fn() -> HandlerError, times: u32) -> Self {
        Self {
            fails: Some(Failing { step, how, times }),
            ..Self::default()
        }
    }

    fn note(&self, call: &Call<Self>) -> HandlerResult {
        let key = call.key();
        assert_eq!(
            call.is_first(),
            call.attempt() == 1,
            "no other process has called it"
        );

        self.calls
            .lock()
            .push(format!("{}{}", if key.is_undo { "undo " } else { "" }, key.step));

        match self.fails {
            Some(Failing { step, how, times })
                if !key.is_undo && step == key.step && call.attempt() <= times =>
            {
                Err(how())
            }
            _ => Ok(()),
        }
    }
}

async fn reserve(order: &mut Order, shop: &Call<Shop>) -> HandlerResult {
    shop.note(shop)?;
    order.seat = Some(7);
    Ok(())
}

async fn release(order: &mut Order, shop: &Call<Shop>) -> HandlerResult {
    assert_eq!(order.seat.take(), Some(7));
    shop.note(shop)
}

async fn charge(order: &mut Order, shop: &Call<Shop>) -> HandlerResult {
    order.payment = Some(format!("{} for seat {:?}", order.cents, order.seat));
    shop.note(shop)
}

async fn refund(order: &mut Order, shop: &Call<Shop>) -> HandlerResult {
    order.payment = None;
    shop.note(shop)
}

async fn confirm(_: &mut Order, shop: &Call<Shop>) -> HandlerResult {
    shop.note(shop)
}

fn saga() -> Saga<Order, Shop> {
    Saga::new([
        Step::new("reserve", reserve).undo(release),
        Step::new("charge", charge).undo(refund).retry(Backoff::times(3)),
        Step::new("confirm", confirm),
    ])
}

async fn run(shop: Shop, saga: Saga<Order, Shop>) -> (SagaOutcome<Order>, Vec<String>) {
    let orders = Engine::new(saga, shop, Memory::new()).unwrap();
    let ended = orders
        .execute(
            "order-1",
            Order {
                cents: 500,
                ..Order::default()
            },
        )
        .await
        .unwrap();

    let calls = orders.services().calls.lock().clone();
    (ended, calls)
}

const LOST: fn() -> HandlerError = || std::io::Error::other("connection lost").into();

#[tokio::test]
async fn each_step_goes_on_with_what_the_last_one_found_out() {
    let (ended, calls) = run(Shop::default(), saga()).await;
    let payment = Some("500 for seat Some(7)".to_owned());

    assert_eq!(
        ended,
        SagaOutcome::Completed(Order {
            cents: 500,
            seat: Some(7),
            payment
        })
    );

    assert_eq!(calls, ["reserve", "charge", "confirm"]);
}

#[tokio::test]
async fn the_third_step_fails_and_the_second_is_compensated_before_the_first() {
    let (ended, calls) = run(
        Shop::failing("confirm", || HandlerError::permanent("no courier"), 1),
        saga(),
    )
    .await;

    let cause = Cause::Refused {
        step: "confirm".into(),
        why: "no courier".into(),
    };
    assert_eq!(cause.to_string(), "confirm refused: no courier");

    assert_eq!(
        ended,
        SagaOutcome::Undone {
            value: Order {
                cents: 500,
                ..Order::default()
            },
            cause
        }
    );

    assert_eq!(
        calls,
        ["reserve", "charge", "confirm", "undo charge", "undo reserve"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_refused_step_is_not_compensated_and_an_unknown_one_is() {
    let (_, calls) = run(
        Shop::failing("charge", || HandlerError::permanent("no money"), 1),
        saga(),
    )
    .await;
    assert_eq!(calls, ["reserve", "charge", "undo reserve"]);

    let (ended, calls) = run(Shop::failing("charge", LOST, u32::MAX), saga()).await;
    assert_eq!(
        calls,
        [
            "reserve",
            "charge",
            "charge",
            "charge",
            "undo charge",
            "undo reserve"
        ]
    );

    let SagaOutcome::Undone { cause, .. } = ended else {
        panic!("{ended:?}")
    };
    assert_eq!(cause.to_string(), "charge may have failed: connection lost");
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_failed_leaves_nothing_in_the_value() {
    let start = tokio::time::Instant::now();
    let (ended, calls) = run(Shop::failing("charge", LOST, 2), saga()).await;
    assert!(ended.is_completed(), "{ended:?}");
    assert_eq!(calls, ["reserve", "charge", "charge", "charge", "confirm"]);
    assert!(
        (300..=377).contains(&start.elapsed().as_millis()),
        "after about 100 and 200 ms"
    );
}

#[tokio::test(start_paused = true)]
async fn a_panic_and_a_step_that_never_answers_are_undone() {
    async fn panics(order: &mut Order, _: &Call<Shop>) -> HandlerResult {
        order.seat.map_or_else(|| panic!("no seat"), |_| Ok(()))
    }

    async fn hangs(_: &mut Order, _: &Call<Shop>) -> HandlerResult {
        std::future::pending().await
    }

    async fn undo(_: &mut Order, shop: &Call<Shop>) -> HandlerResult {
        shop.note(shop)
    }

    let (ended, calls) = run(Shop::default(), Saga::new([Step::new("a", panics).undo(undo)])).await;
    assert_matches!(&ended, SagaOutcome::Undone { cause: Cause::Unknown { why, .. }, .. } if why == "panicked: no seat");
    assert_eq!(calls, ["undo a"]);

    let slow = Step::new("a", hangs).undo(undo).timeout(Duration::from_secs(3));
    let (ended, calls) = run(Shop::default(), Saga::new([slow])).await;
    assert_matches!(&ended, SagaOutcome::Undone { cause: Cause::Unknown { why, .. }, .. } if why == "no answer within 3s");
    assert_eq!(calls, ["undo a"]);

    let hurried = Saga::new([Step::new("a", hangs).undo(undo)]).deadline(Duration::from_secs(2));
    let start = tokio::time::Instant::now();
    let (ended, _) = run(Shop::default(), hurried).await;
    assert_matches!(ended, SagaOutcome::Undone { .. });
    assert!((1.9..2.1).contains(&start.elapsed().as_secs_f64()));
}

#[tokio::test(start_paused = true)]
async fn behind_the_pivot_a_saga_only_goes_forward() {
    let saga = || {
        Saga::new([Step::new("reserve", reserve).undo(release)])
            .pivot([Forward::new("charge", charge), Forward::new("confirm", confirm)])
    };

    let (ended, calls) = run(
        Shop::failing("confirm", || HandlerError::permanent("not now"), 4),
        saga(),
    )
    .await;
    assert!(ended.is_completed(), "{ended:?}");

    assert_eq!(
        calls,
        [
            "reserve", "charge", "confirm", "confirm", "confirm", "confirm", "confirm"
        ]
    );

    let (ended, calls) = run(Shop::failing("charge", LOST, 2), saga()).await;
    assert!(ended.is_completed(), "{ended:?}");
    assert_eq!(calls, ["reserve", "charge", "charge", "charge", "confirm"]);

    // The pivot itself can refuse.
    let (ended, calls) = run(
        Shop::failing("charge", || HandlerError::permanent("no money"), 1),
        saga(),
    )
    .await;
    assert_matches!(ended, SagaOutcome::Undone { .. });
    assert_eq!(calls, ["reserve", "charge", "undo reserve"]);
}

#[tokio::test]
async fn a_saga_runs_without_an_engine() {
    async fn double(n: &mut u32, _: &Call) -> HandlerResult {
        *n *= 2;
        Ok(())
    }

    let saga = Saga::new([Step::new("once", double), Step::new("twice", double)]);
    assert_eq!(saga.execute(5).await.unwrap(), SagaOutcome::Completed(20));
    assert_eq!(saga.execute(6).await.unwrap(), SagaOutcome::Completed(24));
}

#[tokio::test]
async fn an_id_gives_its_first_outcome_and_what_cannot_be_stored_is_refused() {
    let orders = Engine::new(saga(), Shop::default(), Memory::new()).unwrap();
    let order = || Order {
        cents: 1,
        ..Order::default()
    };
    let first = orders.execute("order-1", order()).await.unwrap();
    let second = orders.execute("order-1", order()).await.unwrap();

    assert_eq!(first, second);
    assert_eq!(orders.services().calls.lock().len(), 3);

    for id in ["", "a\nb", &"x".repeat(201)] {
        let error = orders.execute(id, Order::default()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    }

    let huge = Order {
        payment: Some("x".repeat(1 << 20)),
        ..Order::default()
    };
    assert_eq!(
        orders.execute("huge", huge).await.unwrap_err().kind(),
        ErrorKind::Invalid
    );
}

/// `?` on the error of another crate: what is wrong with a request is wrong at every attempt.
#[tokio::test(start_paused = true)]
async fn an_invalid_request_refuses_the_step_at_once_and_a_store_that_is_away_does_not() {
    let calls_after = async |how| {
        let (ended, calls) = run(Shop::failing("charge", how, u32::MAX), saga()).await;
        let SagaOutcome::Undone { cause, .. } = ended else {
            panic!("{ended:?}")
        };
        (cause, calls.join(", "))
    };

    let (cause, calls) = calls_after(|| saga::Error::permanent("no such account").into()).await;
    assert_eq!(cause.to_string(), "charge refused: no such account");
    assert_eq!(calls, "reserve, charge, undo reserve");

    let retried = "reserve, charge, charge, charge, undo charge, undo reserve";
    assert_eq!(
        calls_after(|| saga::Error::transient("the bank is away").into())
            .await
            .1,
        retried
    );

    // The step has had an effect before that.
    assert_eq!(
        calls_after(|| HandlerError::transient(saga::Error::permanent("no such account")))
            .await
            .1,
        retried
    );
}

#[tokio::test]
async fn steps_that_make_no_sense_are_refused_before_anything_runs() {
    let twice = Saga::new([Step::new("a", confirm), Step::new("a", confirm)]);
    let error = Engine::new(twice, Shop::default(), Memory::new()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("two steps are named a"), "{error}");
    let none: [Step<Order, Shop>; 0] = [];
    assert!(Engine::new(Saga::new(none), Shop::default(), Memory::new()).is_err());
}
