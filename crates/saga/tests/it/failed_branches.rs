//! One branch of a saga has failed, while a step of another branch waits for a retry.

use std::time::Duration;

use clock::ManualClock;
use parking_lot::Mutex;
use saga::{
    Backoff, Call, Cause, Engine, EngineBuilder, HandlerError, HandlerResult, Memory, Saga, SagaLog,
    SagaOutcome, Step, TokioClock, branch, nothing, parallel,
};
use tokio::time::{Instant, sleep, timeout};

use crate::left::Leaves;

const SECOND: Duration = Duration::from_secs(1);
/// The bank's circuit is open for this long.
const OUTAGE: Duration = Duration::from_secs(200);

struct Shop {
    start: Instant,
    has_rooms: bool,
    /// How long a failed charge takes.
    bank_latency: Duration,
    /// The error of the first charge, if the circuit is not yet open then.
    first_error: Mutex<Option<HandlerError>>,
    effects: Mutex<Vec<&'static str>>,
}

#[tokio::test(start_paused = true)]
async fn a_step_that_has_sent_nothing_is_not_called_again() {
    // The hotel refuses during the pause of the charge, or during its attempt.
    for (bank_latency, duration) in [(Duration::ZERO, SECOND), (2 * SECOND, 2 * SECOND)] {
        let shop = Shop {
            bank_latency,
            ..sold_out()
        };
        let start = shop.start;
        let outcome = engine(shop, Memory::new()).execute("x", vec![]).await.unwrap();

        assert_refused_by_hotel(&outcome);
        assert_eq!(outcome.value(), &["reserve", "release"]);
        assert_eq!(start.elapsed(), duration);
    }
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
async fn a_cancel_still_ends_the_retries_of_a_step_that_may_have_had_an_effect() {
    let shop = sold_out();
    *shop.first_error.lock() = Some(open_circuit().after_effect());
    let engine = engine(shop, Memory::new());
    timeout(5 * SECOND, engine.execute("x", vec![]))
        .await
        .unwrap_err();

    assert!(engine.cancel("x").await.unwrap());
    let outcome = engine.outcome("x", SECOND).await.unwrap().unwrap();
    assert_eq!(outcome.value(), &["reserve", "refund", "release"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_compensates_the_step_unless_the_log_says_that_it_had_no_effect() {
    // The first owner exits before it records the hotel's refusal, the end of the charge, or the release.
    for (records, effects) in [
        (2, "charge refund release"),
        (3, "refund release"),
        (4, "release"),
    ] {
        let log = Memory::new();
        let dying = engine(sold_out(), Leaves::new(log.clone(), records));
        dying.execute("x", vec![]).await.unwrap_err();

        let successor = engine(sold_out(), log);
        assert_eq!(successor.take_over().await.unwrap().undone, 1);
        let outcome = successor.outcome("x", SECOND).await.unwrap().unwrap();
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

#[tokio::test(start_paused = true)]
async fn an_owner_whose_lease_has_ended_keeps_retrying() {
    // Another owner may have charged the card meanwhile, and a failover may have lost its claim.
    for (stall, effects) in [
        (9 * SECOND, "reserve release"),
        (11 * SECOND, "reserve charge refund release"),
    ] {
        let clock = ManualClock::new();
        let builder = builder(sold_out(), Memory::new()).lease(10 * SECOND);
        let engine = builder.clock(clock.clone()).build().unwrap();

        let stall_before_the_refusal = async {
            sleep(SECOND / 2).await;
            clock.advance(stall);
        };
        let (outcome, ()) = tokio::join!(engine.execute("x", vec![]), stall_before_the_refusal);
        assert_eq!(outcome.unwrap().value().join(" "), effects);
    }
}

/// The effects of one engine, which the last compensation copies from the shop.
type Effects = Vec<String>;

fn engine<L: SagaLog>(shop: Shop, log: L) -> Engine<Effects, Shop, L> {
    builder(shop, log).clock(TokioClock::new()).build().unwrap()
}

fn builder<L: SagaLog>(shop: Shop, log: L) -> EngineBuilder<Effects, Shop, L> {
    let charge = Step::new("charge", charge).undo(refund).retry(Backoff::forever());
    let saga = Saga::new([
        Step::new("seat", reserve).undo(release),
        parallel([
            branch(nothing, [Step::new("hotel", book_room)]),
            branch(nothing, [charge]),
        ]),
    ]);

    Engine::builder(saga, shop, log)
}

fn sold_out() -> Shop {
    Shop {
        start: Instant::now(),
        has_rooms: false,
        bank_latency: Duration::ZERO,
        first_error: Mutex::default(),
        effects: Mutex::default(),
    }
}

#[track_caller]
fn assert_refused_by_hotel(outcome: &SagaOutcome<Effects>) {
    assert!(
        matches!(outcome, SagaOutcome::Undone { cause: Cause::Refused { step, .. }, .. } if step == "hotel"),
        "{outcome:?}"
    );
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

    sleep(shop.bank_latency).await;
    Err(shop.first_error.lock().take().unwrap_or_else(open_circuit))
}

async fn refund(_: &mut Effects, shop: &Call<Shop>) -> HandlerResult {
    shop.effects.lock().push("refund");
    Ok(())
}
