//! An engine recovers abandoned sagas and removes old ones by itself, but only where that is its job.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::pin,
    sync::atomic::Ordering::SeqCst,
    time::Duration,
};

use clock::TokioClock;
use saga::{Engine, EngineBuilder, ManualClock, Memory, Saga, SagaLog, Step, Time};
use tokio::{
    runtime::{Builder, Runtime},
    time::{sleep, timeout},
};

use crate::{
    left::{Leaves, act},
    server::Server,
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);

#[tokio::test(start_paused = true)]
async fn an_engine_finishes_an_abandoned_saga_within_five_seconds() {
    let site = Site::new();
    let _engine = site.builder("ship").build().unwrap();

    for id in ["first", "second"] {
        site.abandon(id).await;
        sleep(6 * SECOND).await;
        assert_eq!(site.outcome(id).await, "completed");
    }
}

#[tokio::test(start_paused = true)]
async fn an_engine_that_is_closed_dropped_or_manual_recovers_nothing() {
    let site = Site::new();
    site.abandon("x").await;

    let closed = site.builder("ship").build().unwrap();
    closed.close().await.unwrap();
    drop(site.builder("ship").build().unwrap());
    let manual = site.builder("ship").manual_recovery().build().unwrap();

    sleep(MINUTE).await;
    assert_eq!(site.outcome("x").await, "running");
    assert_eq!(manual.recover().await.unwrap().completed, 1);
}

#[tokio::test(start_paused = true)]
async fn a_saga_in_progress_does_not_keep_a_dropped_engine_recovering() {
    let site = Site::new();
    site.abandon("x").await;
    let saga = Saga::new([Step::new("ship", wait_or_ship)]);
    let builder = Engine::builder(saga, (), site.log.clone()).clock(site.clock.clone());
    assert!(builder.build().unwrap().start("slow", 100).await.unwrap());

    sleep(2 * MINUTE).await;
    assert_eq!(site.outcome("slow").await, "completed");
    assert_eq!(site.outcome("x").await, "running");
}

#[tokio::test(start_paused = true)]
async fn watch_replaces_the_interval_until_it_is_dropped() {
    let site = Site::new();
    let engine = site.builder("ship").build().unwrap();
    let mut watch = Box::pin(engine.watch(DAY));
    timeout(SECOND, &mut watch).await.unwrap_err();

    site.abandon("x").await;
    timeout(MINUTE, &mut watch).await.unwrap_err();
    assert_eq!(site.outcome("x").await, "running");

    drop(watch);
    sleep(6 * SECOND).await;
    assert_eq!(site.outcome("x").await, "completed");
}

#[test]
fn an_engine_recovers_in_the_runtime_that_uses_it() {
    let site = Site::new();
    let built_outside = site.builder("ship").build().unwrap();
    let built_in_another = paused_runtime().block_on(async { site.builder("ship").build().unwrap() });

    for (id, engine) in [("x", built_outside), ("y", built_in_another)] {
        paused_runtime().block_on(async {
            site.abandon(id).await;
            let outcome = engine.outcome(id, MINUTE).await.unwrap();
            assert!(outcome.unwrap().is_completed());
        });
    }
}

#[test]
fn an_engine_recovers_after_a_panic_has_ended_its_runtime() {
    let site = Site::new();
    let engine = site.builder("ship").build().unwrap();
    let serve = async {
        engine.health().await.unwrap();
        sleep(MINUTE).await;
        resume_unwind(Box::new("a bug elsewhere"))
    };
    let served: Result<(), _> = catch_unwind(AssertUnwindSafe(|| paused_runtime().block_on(serve)));
    served.unwrap_err();

    paused_runtime().block_on(async {
        site.abandon("x").await;
        assert!(engine.outcome("x", MINUTE).await.unwrap().unwrap().is_completed());
    });
}

#[tokio::test(start_paused = true)]
async fn an_engine_in_memory_does_not_take_over_a_saga_that_it_still_runs() {
    let site = Site::new();
    let saga = Saga::new([Step::new("ship", wait_or_ship)]);
    let builder = Engine::builder(saga, (), site.log.clone()).clock(site.clock.clone());
    let engine = builder.build().unwrap();

    // While the future is not polled, its lease is not renewed, as in a step that blocks its thread.
    let mut stalled = pin!(engine.execute("stalled", 2));
    timeout(SECOND, &mut stalled).await.unwrap_err();
    site.abandon("x").await;
    sleep(MINUTE).await;

    assert_eq!(site.outcome("x").await, "completed");
    assert!(stalled.await.unwrap().is_completed());
}

#[tokio::test(start_paused = true)]
async fn after_an_outage_of_the_log_an_engine_takes_over_only_the_sagas_that_it_has_given_up() {
    let server = Server::default();
    let engine = on_server(server.clone(), TokioClock::new()).build().unwrap();
    survive_outage(&engine, &server).await;
}

#[tokio::test(start_paused = true)]
async fn after_an_outage_of_the_log_watch_takes_over_only_the_sagas_that_its_engine_has_given_up() {
    let server = Server::default();
    let engine = on_server(server.clone(), TokioClock::new()).build().unwrap();
    tokio::select! {
        () = engine.watch(5 * SECOND) => panic!("the engine was not closed"),
        () = survive_outage(&engine, &server) => {}
    }
}

/// Takes the server down for longer than a lease, and checks that all sagas complete.
async fn survive_outage(engine: &Engine<u64, (), Server>, server: &Server) {
    server.refuses_claims.store(true, SeqCst);

    // These renew their leases at different times, so some are in a pause when the log is back.
    let mut running = Vec::new();
    for number in 0..100 {
        let engine = engine.clone();
        running.push(tokio::spawn(async move {
            engine.execute(format!("slow-{number}"), 200).await
        }));
        sleep(SECOND / 7).await;
    }
    assert!(engine.start("given-up", 1).await.unwrap());

    server.is_down.store(true, SeqCst);
    sleep(MINUTE).await;
    // The next search for abandoned sagas comes a moment after the outage.
    sleep(SECOND * 7 / 10).await;
    server.is_down.store(false, SeqCst);

    let recovered = engine.outcome("given-up", 30 * SECOND).await.unwrap();
    assert!(recovered.unwrap().is_completed());
    for saga in running {
        assert!(saga.await.unwrap().unwrap().is_completed());
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_goes_on_while_many_old_sagas_are_removed() {
    let (server, clock) = (Server::default(), TokioClock::new());
    *server.endless_cleanup.lock() = Some(SECOND / 10);
    let engine = on_server(server.clone(), clock).retention(DAY).build().unwrap();
    sleep(MINUTE).await;

    let dying = on_server(Leaves::new(server, 1), clock).manual_recovery();
    dying.build().unwrap().execute("x", 1).await.unwrap_err();

    let recovered = engine.outcome("x", 20 * SECOND).await.unwrap();
    assert!(recovered.unwrap().is_completed());
}

#[tokio::test(start_paused = true)]
async fn watch_removes_old_sagas_without_a_pause_until_the_engine_is_closed() {
    let server = Server::default();
    *server.endless_cleanup.lock() = Some(SECOND / 10);
    let builder = on_server(server.clone(), TokioClock::new());
    let engine = builder.retention(DAY).build().unwrap();
    let mut watch = pin!(engine.watch(DAY));
    timeout(MINUTE, &mut watch).await.unwrap_err();

    // Only a removal that is still going on notices this.
    server.is_down.store(true, SeqCst);
    timeout(SECOND, &mut watch).await.unwrap_err();
    assert_eq!(engine.failed_cleanups(), 1);

    server.is_down.store(false, SeqCst);
    timeout(DAY + MINUTE, &mut watch).await.unwrap_err();
    engine.close().await.unwrap();
    timeout(10 * SECOND, watch).await.unwrap();
}

#[test]
fn an_engine_in_memory_recovers_a_saga_that_ended_with_its_runtime() {
    let site = Site::new();
    let saga = Saga::new([Step::new("ship", wait_or_ship)]);
    let builder = Engine::builder(saga, (), site.log.clone()).clock(site.clock.clone());
    let engine = builder.build().unwrap();
    assert!(paused_runtime().block_on(engine.start("x", 2)).unwrap());
    site.clock.advance(MINUTE);

    let outcome = paused_runtime().block_on(engine.outcome("x", MINUTE));
    assert!(outcome.unwrap().unwrap().is_completed());
}

#[tokio::test(start_paused = true)]
async fn an_engine_writes_nothing_to_a_saga_of_another_kind() {
    let site = Site::new();
    site.abandon("x").await;
    let before = site.log.load(&"x".into()).await.unwrap();

    let refunds = site.builder("refund").build().unwrap();
    for _ in 0..3 {
        sleep(MINUTE).await;
        site.clock.advance(DAY);
    }
    assert_eq!(site.log.load(&"x".into()).await.unwrap(), before);
    refunds.health().await.unwrap();

    let renamed = Saga::new([Step::new("send", act)]).renamed("ship", "send");
    let builder = Engine::builder(renamed, (), site.log.clone());
    let _orders = builder.clock(site.clock.clone()).build().unwrap();
    sleep(MINUTE).await;
    assert_eq!(site.outcome("x").await, "completed");
}

#[tokio::test(start_paused = true)]
async fn a_durable_log_loses_old_sagas_only_to_an_engine_with_a_retention() {
    for (retention, is_removed) in [(None, false), (Some(9 * DAY), false), (Some(DAY), true)] {
        assert_eq!(
            removes_old_saga(Server::default, retention).await,
            is_removed,
            "{retention:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_in_memory_loses_old_sagas_after_a_week_unless_a_retention_is_longer() {
    for (retention, is_removed) in [(None, true), (Some(9 * DAY), false), (Some(Duration::MAX), false)] {
        assert_eq!(
            removes_old_saga(Memory::new, retention).await,
            is_removed,
            "{retention:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_engine_that_only_reads_a_log_in_memory_removes_nothing_without_a_retention() {
    let site = Site::new();
    let writer = site.builder("ship").retention(365 * DAY).build().unwrap();
    assert!(writer.execute("old", 1).await.unwrap().is_completed());
    site.clock.advance(8 * DAY);

    let reader = site.builder("ship").build().unwrap();
    assert!(!reader.start("old", 1).await.unwrap());
    sleep(MINUTE).await;
    assert!(reader.status("old").await.unwrap().is_some());

    let _cleaner = site.builder("ship").retention(DAY).build().unwrap();
    sleep(MINUTE).await;
    assert!(reader.status("old").await.unwrap().is_none());
}

/// Whether a saga that ended eight days ago is removed. The result must be the same in the background and in `watch`.
/// A saga of six days has to stay, unless the retention is shorter.
async fn removes_old_saga<L: SagaLog + Clone>(new_log: fn() -> L, retention: Option<Duration>) -> bool {
    let mut results = Vec::new();
    for is_manual in [false, true] {
        let clock = ManualClock::at(Time::ZERO + DAY);
        let mut builder =
            Engine::builder(Saga::new([Step::new("ship", act)]), (), new_log()).clock(clock.clone());
        if let Some(retention) = retention {
            builder = builder.retention(retention);
        }
        let engine = if is_manual {
            builder.manual_recovery()
        } else {
            builder
        }
        .build()
        .unwrap();

        for (id, days) in [("old", 2), ("recent", 6)] {
            assert!(engine.execute(id, 1_u64).await.unwrap().is_completed());
            clock.advance(days * DAY);
        }
        sleep(MINUTE).await;

        let is_removed = async |id: &str| engine.status(id).await.unwrap().is_none();
        if is_manual {
            assert!(!is_removed("old").await, "removed outside `watch`");
            timeout(SECOND, engine.watch(DAY)).await.unwrap_err();
        }
        assert_eq!(
            is_removed("recent").await,
            retention.is_some_and(|time| time < 6 * DAY)
        );
        results.push(is_removed("old").await);
    }

    assert_eq!(results[0], results[1]);
    results[0]
}

#[tokio::test(start_paused = true)]
async fn old_sagas_in_memory_are_removed_by_an_engine_that_began_one_watches_or_has_a_retention() {
    let writer = async |builder: EngineBuilder<_, _, _>| {
        let engine = builder.build().unwrap();
        assert!(engine.execute("new", 1).await.unwrap().is_completed());
        engine
    };
    assert!(removes_from_memory(writer).await);
    assert!(removes_from_memory(async |builder| builder.retention(DAY).build().unwrap()).await);

    let watcher = async |builder: EngineBuilder<_, _, _>| {
        let engine = builder.manual_recovery().build().unwrap();
        timeout(SECOND, engine.watch(DAY)).await.unwrap_err();
        engine
    };
    assert!(removes_from_memory(watcher).await);

    assert!(!removes_from_memory(async |builder| writer(builder.retention(9 * DAY)).await).await);
    assert!(
        !removes_from_memory(async |builder| writer(builder.retention(DAY).manual_recovery()).await).await
    );
}

#[tokio::test(start_paused = true)]
async fn an_engine_that_only_reads_retries_and_recovers_removes_nothing() {
    let reader = async |builder: EngineBuilder<_, _, _>| {
        let engine = builder.build().unwrap();
        assert!(engine.status("old").await.unwrap().is_some());
        assert!(!engine.start("old", 1).await.unwrap());
        assert_eq!(engine.recover().await.unwrap().completed, 1);
        engine
    };
    assert!(!removes_from_memory(reader).await);
}

/// Whether the engine of `run` removes the saga `old`, which ended eight days ago. The log also has an abandoned
/// saga.
async fn removes_from_memory(run: impl AsyncFnOnce(EngineBuilder<u64, (), Memory>) -> Engine<u64>) -> bool {
    let site = Site::new();
    let first = site.builder("ship").manual_recovery().build().unwrap();
    assert!(first.execute("old", 1).await.unwrap().is_completed());
    site.abandon("x").await;
    site.clock.advance(8 * DAY);

    let _engine = run(site.builder("ship")).await;
    sleep(MINUTE).await;
    first.status("old").await.unwrap().is_none()
}

/// What outlives a process.
struct Site {
    log: Memory,
    clock: ManualClock,
}

impl Site {
    fn new() -> Self {
        Self {
            log: Memory::new(),
            clock: ManualClock::at(Time::ZERO + DAY),
        }
    }

    fn builder(&self, step: &str) -> EngineBuilder<u64, (), Memory> {
        let saga = Saga::new([Step::new(step, act)]);
        Engine::builder(saga, (), self.log.clone()).clock(self.clock.clone())
    }

    /// Leaves a saga with the step `ship` unfinished, and lets its lease expire.
    async fn abandon(&self, id: &str) {
        let saga = Saga::new([Step::new("ship", act)]);
        let dying = Engine::builder(saga, (), Leaves::new(self.log.clone(), 1));
        let dying = dying.clock(self.clock.clone()).build().unwrap();
        dying.execute(id, 1).await.unwrap_err();
        self.clock.advance(MINUTE);
    }

    async fn outcome(&self, id: &str) -> &'static str {
        let history = saga::Operator::new(self.log.clone()).show(&id.into()).await;
        history.unwrap().unwrap().outcome()
    }
}

/// An engine whose only step takes as many seconds as the value says, and whose leases follow the paused clock.
fn on_server<L: SagaLog>(log: L, clock: TokioClock) -> EngineBuilder<u64, (), L> {
    let saga = Saga::new([Step::new("ship", wait_or_ship)]);
    Engine::builder(saga, (), log).clock(clock)
}

async fn wait_or_ship(seconds: &mut u64, _: &saga::Call) -> saga::HandlerResult {
    sleep(Duration::from_secs(*seconds)).await;
    Ok(())
}

fn paused_runtime() -> Runtime {
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap()
}
