//! `Engine::health` fails when sagas are waiting and no step succeeds, and passes otherwise.

use std::{future::pending, time::Duration};

use saga::{
    Backoff, Call, Engine, ErrorKind, HandlerError, HandlerResult, ManualClock, Memory, Saga, Step, Time,
    TokioClock,
};
use tokio::time::{sleep, timeout};

use crate::left::Leaves;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn slots_that_all_hang_fail_the_check_once_a_saga_has_waited_for_30_seconds() {
    let engine = engine(Memory::new(), TokioClock::new(), 2);
    start(&engine, "hang 1").await;
    start(&engine, "hang 2").await;
    sleep(600 * SECOND).await;
    engine.health().await.unwrap();

    // Later rejections do not restart the period.
    for _ in 0..29 {
        let error = engine.execute("fine", ()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Overloaded);
        sleep(SECOND).await;
        engine.health().await.unwrap();
    }

    sleep(SECOND).await;
    let error = engine.health().await.unwrap_err();
    assert!(error.to_string().contains("30 s: work is waiting"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_rejected_saga_stops_counting_once_a_slot_is_free() {
    let engine = engine(Memory::new(), TokioClock::new(), 1);
    start(&engine, "slow").await;
    engine.execute("fine", ()).await.unwrap_err();
    sleep(40 * SECOND).await;
    engine.health().await.unwrap_err();

    engine.outcome("slow", 60 * SECOND).await.unwrap();
    sleep(600 * SECOND).await;
    engine.health().await.unwrap();

    start(&engine, "hang").await;
    sleep(600 * SECOND).await;
    engine.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_due_saga_fails_the_check_if_watch_has_stopped_but_not_during_its_interval() {
    let log = Memory::new();
    let clock = TokioClock::new();
    let engine = engine(log.clone(), clock, 10);
    timeout(SECOND, engine.watch(300 * SECOND)).await.unwrap_err();

    let dying = Engine::builder(saga(), (), Leaves::new(log, 1)).clock(clock);
    dying.build().unwrap().execute("left", ()).await.unwrap_err();

    sleep(328 * SECOND).await;
    engine.health().await.unwrap();
    sleep(2 * SECOND).await;
    engine.health().await.unwrap_err();

    // An engine that makes progress is busy, not stalled.
    assert!(engine.execute("fine", ()).await.unwrap().is_completed());
    engine.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn sagas_that_fail_alone_are_no_outage_and_do_not_hide_or_prolong_one() {
    let engine = engine(Memory::new(), TokioClock::new(), 10);
    start(&engine, "fail 1").await;
    start(&engine, "fail 2").await;
    sleep(60 * SECOND).await;
    assert!(engine.execute("fine", ()).await.unwrap().is_completed());

    sleep(600 * SECOND).await;
    engine.health().await.unwrap();

    start(&engine, "fail 3").await;
    start(&engine, "fail 4").await;
    sleep(60 * SECOND).await;
    engine.health().await.unwrap_err();

    for id in ["fail 3", "fail 4"] {
        assert!(engine.cancel(id).await.unwrap());
        engine.outcome(id, SECOND).await.unwrap();
    }
    engine.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_back_hides_no_outage() {
    for (step, is_rejected, is_healthy) in [
        ("fail", false, false),
        ("hang", true, false),
        ("hang", false, true),
    ] {
        let clock = ManualClock::at(Time::ZERO + 7_200 * SECOND);
        let builder = Engine::builder(saga(), (), Memory::new()).clock(clock.clone());
        let engine = builder.max_running(2).build().unwrap();
        assert!(engine.execute("fine", ()).await.unwrap().is_completed());
        start(&engine, &format!("{step} 1")).await;
        start(&engine, &format!("{step} 2")).await;
        if is_rejected {
            engine.execute("fine 2", ()).await.unwrap_err();
        }

        clock.set(Time::ZERO + 3_600 * SECOND);
        engine.health().await.unwrap();
        for _ in 0..60 {
            clock.advance(SECOND);
            sleep(SECOND).await;
        }
        assert_eq!(engine.health().await.is_ok(), is_healthy, "{step}");
    }
}

fn engine(log: Memory, clock: TokioClock, max_running: u64) -> Engine<()> {
    let builder = Engine::builder(saga(), (), log).clock(clock);
    builder
        .max_running(max_running)
        .manual_recovery()
        .build()
        .unwrap()
}

/// Starts a saga that continues in the background.
async fn start(engine: &Engine<()>, id: &str) {
    timeout(SECOND, engine.execute(id, ())).await.unwrap_err();
}

/// A saga whose only step does what the first word of the id says.
fn saga() -> Saga<()> {
    async fn act((): &mut (), call: &Call) -> HandlerResult {
        match call.saga().as_str().split(' ').next() {
            Some("hang") => pending().await,
            Some("slow") => sleep(60 * SECOND).await,
            Some("fail") => return Err(HandlerError::transient("down")),
            _ => {}
        }
        Ok(())
    }

    Saga::new([Step::new("act", act)
        .retry(Backoff::forever())
        .timeout(Duration::MAX)])
}
