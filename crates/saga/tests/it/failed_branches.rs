//! One branch of a saga has failed, while a step of another branch waits for a retry.

use std::{assert_matches, time::Duration};

use parking_lot::Mutex;
use saga::{
    Backoff, Call, Cause, Engine, HandlerError, HandlerResult, Memory, Saga, SagaLog, SagaOutcome, Step,
    TokioClock, branch, nothing, parallel,
};
use tokio::time::{Instant, sleep, timeout};

use crate::left::Leaves;

const SECOND: Duration = Duration::from_secs(1);
/// The bank's circuit is open for this long.
const OUTAGE: Duration = Duration::from_secs(200);

struct Shop {
    start: Instant,
    has_rooms: bool,
    /// The error of the first charge, if the circuit is not yet open then.
    first_error: Mutex<Option<HandlerError>>,
    effects: Mutex<Vec<&'static str>>,
}

#[tokio::test(start_paused = true)]
async fn a_charge_is_refunded_although_the_log_has_lost_it() {
    // A failover has lost the first run of this saga, and the caller starts it again while the circuit is open.
    let shop = sold_out();
    shop.effects.lock().extend(["reserve", "charge"]);
    let outcome = engine(shop, Memory::new()).execute("x", vec![]).await.unwrap();

    assert_refused_by_hotel(&outcome);
    let effects = outcome.value().join(" ");
    assert_eq!(effects, "reserve charge reserve charge refund release");
}

#[tokio::test(start_paused = true)]
async fn a_step_that_may_have_had_an_effect_keeps_its_retries() {
    for error in [
        HandlerError::transient("timed out"),
        HandlerError::transient("429").with_retry_after(30 * SECOND),
        open_circuit().after_effect(),
    ] {
        let shop = sold_out();
        *shop.first_error.lock() = Some(error);
        let outcome = engine(shop, Memory::new()).execute("x", vec![]).await.unwrap();

        assert_refused_by_hotel(&outcome);
        assert_eq!(outcome.value(), &["reserve", "charge", "refund", "release"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_keeps_waiting_if_the_other_branch_succeeds() {
    let shop = Shop {
        has_rooms: true,
        ..sold_out()
    };
    let outcome = engine(shop, Memory::new()).execute("x", vec![]).await.unwrap();
    assert!(outcome.is_completed(), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cancel_ends_the_retries_and_compensates_a_step_that_may_have_had_an_effect() {
    for (error, effects) in [
        (open_circuit(), "reserve release"),
        (open_circuit().after_effect(), "reserve refund release"),
    ] {
        let shop = sold_out();
        *shop.first_error.lock() = Some(error);
        let engine = engine(shop, Memory::new());
        timeout(5 * SECOND, engine.execute("x", vec![]))
            .await
            .unwrap_err();

        assert!(engine.cancel("x").await.unwrap());
        let outcome = engine.outcome("x", SECOND).await.unwrap().unwrap();
        assert_eq!(outcome.value().join(" "), effects);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_keeps_retrying_a_step_that_the_log_has_not_reached() {
    // The log looks the same after a failover has lost the record of the seat, although the first owner went on to
    // charge the card. Only a repeated charge leads to the refund then.
    let log = Memory::new();
    let dying = engine(sold_out(), Leaves::new(log.clone(), 1));
    dying.execute("x", vec![]).await.unwrap_err();

    let successor = engine(sold_out(), log);
    assert_eq!(successor.take_over().await.unwrap().undone, 1);
    let outcome = successor.outcome("x", SECOND).await.unwrap().unwrap();
    assert_eq!(outcome.value(), &["reserve", "charge", "refund", "release"]);
}

/// The effects of one engine, which the last compensation copies from the shop.
type Effects = Vec<String>;

fn engine<L: SagaLog>(shop: Shop, log: L) -> Engine<Effects, Shop, L> {
    let charge = Step::new("charge", charge).undo(refund).retry(Backoff::forever());
    let saga = Saga::new([
        Step::new("seat", reserve).undo(release),
        parallel([
            branch(nothing, [Step::new("hotel", book_room)]),
            branch(nothing, [charge]),
        ]),
    ]);

    Engine::builder(saga, shop, log)
        .clock(TokioClock::new())
        .build()
        .unwrap()
}

fn sold_out() -> Shop {
    Shop {
        start: Instant::now(),
        has_rooms: false,
        first_error: Mutex::default(),
        effects: Mutex::default(),
    }
}

#[track_caller]
fn assert_refused_by_hotel(outcome: &SagaOutcome<Effects>) {
    assert_matches!(outcome, SagaOutcome::Undone { cause: Cause::Refused { step, .. }, .. } if step == "hotel");
}

fn open_circuit() -> HandlerError {
    HandlerError::not_sent("the circuit is open", 30 * SECOND)
}

async fn reserve(_: &mut Effects, shop: &Call<Shop>) -> HandlerResult {
    shop.effects.lock().push("reserve");
    Ok(())
}

async fn release(effects: &mut Effects, shop: &Call<Shop>) -> HandlerResult {
    shop.effects.lock().push("release");
    effects.extend(shop.effects.lock().iter().map(ToString::to_string));
    Ok(())
}

async fn book_room(_: &mut Effects, shop: &Call<Shop>) -> HandlerResult {
    sleep(SECOND).await;
    if shop.has_rooms {
        Ok(())
    } else {
        Err(HandlerError::permanent("sold out"))
    }
}

async fn charge(_: &mut Effects, shop: &Call<Shop>) -> HandlerResult {
    if shop.start.elapsed() >= OUTAGE {
        shop.effects.lock().push("charge");
        return Ok(());
    }

    Err(shop.first_error.lock().take().unwrap_or_else(open_circuit))
}

async fn refund(_: &mut Effects, shop: &Call<Shop>) -> HandlerResult {
    shop.effects.lock().push("refund");
    Ok(())
}
