//! An engine whose log refuses writes, loses records, or cannot be reached: it goes on, or says why not.

use std::{
    assert_matches,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use saga::{
    Backoff, Call, Engine, ErrorKind, HandlerError, HandlerResult, ManualClock, Memory, Saga, SagaLog,
    SagaOutcome, Step, Time, TokioClock, backend::Lease, branch, parallel,
};
use tokio::{
    sync::{Notify, Semaphore},
    time::{sleep, timeout},
};

use crate::server::Server;

const LEASE: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn a_saga_that_the_log_has_lost_is_finished_by_its_owner() {
    for kept in 0..3 {
        let world = World::new();
        let engine = world.engine(["a", "b", "fail_over", "refuse"]);

        let fail_over = async {
            world.arrived.notified().await;
            world.log.fail_over(kept).await;
            world.go.add_permits(1);
        };
        let (outcome, ()) = tokio::join!(engine.execute("x", 0), fail_over);

        assert_matches!(outcome, Ok(SagaOutcome::Undone { value: 6, .. }));
        assert_eq!(world.calls(), "a b fail_over refuse -fail_over -b -a");

        let history = engine.status("x").await.unwrap().unwrap();
        assert_eq!((history.outcome(), history.entries.len()), ("undone", 8));
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovered_saga_is_finished_although_the_log_has_lost_its_claim() {
    let world = World::new();
    world.log.refuses_records.store(true, Ordering::SeqCst);
    world
        .engine(["a", "fail_over"])
        .execute("x", 0)
        .await
        .unwrap_err();
    world.log.refuses_records.store(false, Ordering::SeqCst);

    let fail_over = async {
        world.arrived.notified().await;
        world.log.fail_over(1).await;
        world.go.add_permits(1);
    };
    let engine = world.engine(["a", "fail_over"]);
    let (recovered, ()) = tokio::join!(engine.take_over(), fail_over);

    assert_eq!(recovered.unwrap().completed, 1);
    assert_eq!(engine.status("x").await.unwrap().unwrap().value, "2");
}

#[tokio::test(start_paused = true)]
async fn a_saga_that_may_have_been_forgotten_is_not_begun_again() {
    let world = World::new();
    let engine = world.engine(["fail_over", "b"]);

    let forget = async {
        world.arrived.notified().await;
        world.clock.advance(Duration::from_hours(8 * 24));
        world.log.fail_over(0).await;
        world.go.add_permits(1);
    };
    let (outcome, ()) = tokio::join!(engine.execute("x", 0), forget);

    assert!(outcome.unwrap_err().to_string().contains("no longer in the log"));
    assert_eq!(world.calls(), "fail_over");
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_is_cut_off_calls_no_step_after_its_lease() {
    async fn cut_off(_: &mut u32, world: &Call<Arc<World>>) -> HandlerResult {
        world.calls.lock().push("cut_off".to_owned());
        world.log.is_down.store(true, Ordering::SeqCst);
        world.clock.advance(LEASE);
        Err(HandlerError::transient("no answer"))
    }

    let world = World::new();
    let engine = world.engine_of(Saga::new([Step::new("a", cut_off).retry(Backoff::times(3))]));

    engine.execute("x", 0).await.unwrap_err();
    assert_eq!(world.calls(), "cut_off");
}

#[tokio::test(start_paused = true)]
async fn no_step_begins_in_the_last_tenth_of_a_lease() {
    async fn cut_off(elapsed_ms: &mut u32, world: &Call<Arc<World>>) -> HandlerResult {
        if world.attempt() > 1 {
            world.log.is_down.store(false, Ordering::SeqCst);
            return Ok(());
        }

        world.log.is_down.store(true, Ordering::SeqCst);
        world.clock.advance(Duration::from_millis((*elapsed_ms).into()));
        Err(HandlerError::transient("no answer"))
    }

    for (elapsed_ms, is_called_again) in [(8_999, true), (9_000, false)] {
        let engine = World::new().engine_of(Saga::new([Step::new("a", cut_off).retry(Backoff::times(2))]));
        assert_eq!(engine.execute("x", elapsed_ms).await.is_ok(), is_called_again);
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_response_to_a_renewal_loses_no_record_of_a_parallel_step() {
    type Pair = (u32, u32);

    async fn second_try(pair: &mut Pair, call: &Call<Arc<World>>) -> HandlerResult {
        if call.attempt() == 1 {
            return Err(HandlerError::transient("no answer"));
        }
        pair.0 = 1;
        Ok(())
    }

    async fn at_once(pair: &mut Pair, _: &Call<Arc<World>>) -> HandlerResult {
        pair.1 = 1;
        Ok(())
    }

    let world = World::new();
    let saga = Saga::new([parallel([
        branch(
            |pair: &mut Pair| &mut pair.0,
            [Step::new("a", second_try).retry(Backoff::times(2))],
        ),
        branch(|pair: &mut Pair| &mut pair.1, [Step::new("b", at_once)]),
    ])]);
    let engine = Engine::new(saga, Arc::clone(&world), world.log.clone()).unwrap();

    assert!(engine.execute("x", (0, 0)).await.unwrap().is_completed());
    let history = engine.status("x").await.unwrap().unwrap();
    assert_eq!(
        (history.outcome(), history.value.as_str()),
        ("completed", "[1,1]")
    );
}

#[tokio::test(start_paused = true)]
async fn health_names_a_log_that_refuses_records_and_no_saga_is_parked_for_it() {
    let world = World::new();
    let engine = world.engine(["a", "b"]);
    engine.health().await.unwrap();

    world.log.refuses_records.store(true, Ordering::SeqCst);
    engine.execute("x", 0).await.unwrap_err();
    for _ in 0..10 {
        world.clock.advance(LEASE);
        assert_eq!(engine.recover().await.unwrap().failed, 1);

        let error = engine.health().await.unwrap_err();
        assert!(error.to_string().contains("out of memory"), "{error}");
    }

    world.log.refuses_records.store(false, Ordering::SeqCst);
    world.clock.advance(4 * LEASE);
    let error = engine.health().await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("saga x for 30 s: no process calls `watch`"),
        "{error}"
    );

    assert_eq!(engine.recover().await.unwrap().completed, 1);
    engine.health().await.unwrap();

    engine.close().await.unwrap();
    assert_eq!(engine.health().await.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn health_names_the_step_that_fails_while_no_saga_ends() {
    async fn charge(cents: &mut u32, _: &Call<Arc<World>>) -> HandlerResult {
        if *cents > 0 {
            return Err(HandlerError::transient("the bank is down"));
        }
        Ok(())
    }

    let world = World::new();
    let engine = world.engine_of(Saga::new([Step::new("charge", charge).retry(Backoff::forever())]));
    timeout(LEASE, engine.execute("x", 5)).await.unwrap_err();
    engine.health().await.unwrap();

    // The saga renews its lease meanwhile.
    world.clock.advance(Duration::from_secs(60));
    engine.outcome("x", LEASE).await.unwrap_err();
    let error = engine.health().await.unwrap_err();
    assert!(
        error.to_string().contains("charge fails: the bank is down"),
        "{error}"
    );

    assert!(engine.execute("free", 0).await.unwrap().is_completed());
    engine.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn health_passes_while_steps_are_slow_postponed_or_fail_alone() {
    async fn call(_: &mut (), call: &Call) -> HandlerResult {
        let down = || HandlerError::transient("down");
        match (call.saga().as_str(), call.key().step, call.attempt()) {
            ("blip", "first", 1) | ("failing" | "failing too", ..) => return Err(down()),
            ("blip", "second", _) => sleep(Duration::from_secs(180)).await,
            ("postponed" | "postponed too", ..) => return Err(down().with_retry_after(LEASE)),
            _ => {}
        }
        Ok(())
    }

    for (ids, is_healthy) in [
        (&["blip"][..], true),
        (&["postponed", "postponed too"], true),
        (&["fine", "failing"], true),
        (&["fine", "failing", "failing too"], false),
    ] {
        let saga = Saga::new(["first", "second"].map(|name| Step::new(name, call).retry(Backoff::forever())));
        let builder = Engine::builder(saga, (), Memory::new()).clock(TokioClock::new());
        // A full engine is not unhealthy either.
        let engine = builder.max_running(2).build().unwrap();
        for id in ids {
            let _ = timeout(Duration::from_secs(1), engine.execute(*id, ())).await;
        }

        for _ in 0..4 {
            sleep(Duration::from_secs(40)).await;
            assert_eq!(engine.health().await.is_ok(), is_healthy, "{ids:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn health_passes_again_once_the_failing_saga_is_parked() {
    async fn ship(_: &mut (), _: &Call) -> HandlerResult {
        Err(HandlerError::transient("down"))
    }

    let saga = Saga::new([]).pivot([saga::Forward::new("ship", ship).retry(Backoff::times(20))]);
    let builder = Engine::builder(saga, (), Memory::new());
    let engine = builder.clock(TokioClock::new()).build().unwrap();

    timeout(6 * LEASE, engine.execute("x", ())).await.unwrap_err();
    engine.health().await.unwrap_err();

    let outcome = engine.outcome("x", 60 * LEASE).await.unwrap();
    assert_matches!(outcome, Some(SagaOutcome::Parked { .. }));
    engine.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn health_names_a_damaged_saga() {
    let world = World::new();
    let lease = Lease {
        owner: "gone".into(),
        until: 1,
    };
    world.log.begin(&"x".into(), &lease, &[1], 1).await.unwrap();

    let error = world.engine(["a"]).health().await.unwrap_err();
    assert!(error.to_string().contains("of saga x is damaged"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn failed_cleanups_are_counted() {
    let world = World::new();
    let builder = Engine::builder(
        Saga::new([Step::new("a", act)]),
        Arc::clone(&world),
        world.log.clone(),
    );
    let engine = builder
        .retention(Duration::from_hours(24))
        .manual_recovery()
        .build()
        .unwrap();
    let watch = || timeout(Duration::from_secs(25), engine.watch(Duration::from_secs(10)));

    watch().await.unwrap_err();
    assert_eq!(engine.failed_cleanups(), 0);

    world.log.is_down.store(true, Ordering::SeqCst);
    watch().await.unwrap_err();
    assert_eq!(engine.failed_cleanups(), 3);
}

struct World {
    log: Server,
    clock: ManualClock,
    calls: Mutex<Vec<String>>,
    arrived: Notify,
    go: Semaphore,
}

impl World {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            log: Server::default(),
            clock: ManualClock::at(Time::from_nanos(1_000_000_000_000)),
            calls: Mutex::default(),
            arrived: Notify::new(),
            go: Semaphore::new(0),
        })
    }

    fn engine<const N: usize>(self: &Arc<Self>, steps: [&str; N]) -> Engine<u32, Arc<Self>, Server> {
        self.engine_of(Saga::new(steps.map(|name| Step::new(name, act).undo(act))))
    }

    fn engine_of(self: &Arc<Self>, saga: Saga<u32, Arc<Self>>) -> Engine<u32, Arc<Self>, Server> {
        let builder = Engine::builder(saga, Arc::clone(self), self.log.clone());
        let builder = builder.clock(self.clock.clone()).lease(LEASE);
        builder.manual_recovery().build().unwrap()
    }

    fn calls(&self) -> String {
        self.calls.lock().join(" ")
    }
}

/// Does what the name of the step says, and counts its calls in the value.
async fn act(calls: &mut u32, world: &Call<Arc<World>>) -> HandlerResult {
    let key = world.key();
    let sign = if key.is_undo { "-" } else { "" };
    world.calls.lock().push(format!("{sign}{}", key.step));

    match (key.step, key.is_undo) {
        ("refuse", false) => return Err(HandlerError::permanent("no")),
        ("fail_over", false) => {
            world.arrived.notify_one();
            world.go.acquire().await?.forget();
        }
        _ => {}
    }

    *calls += 1;
    Ok(())
}
