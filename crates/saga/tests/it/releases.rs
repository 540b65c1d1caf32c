//! What the conformance cases about releases and crash loops leave out, since no log has a part in it.

use std::{future::pending, sync::Arc, time::Duration};

use saga::{
    Backoff, Call, Engine, ErrorKind, HandlerError, HandlerResult, ListFilter, ManualClock, Memory, Saga,
    SagaLog, SagaOutcome, Step, Time, TokioClock, branch, parallel, sub,
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::left::{Leaves, act};

type Pair = (u32, u32);

async fn left(pair: &mut Pair, _: &Call) -> HandlerResult {
    pair.0 = 1;
    Ok(())
}

async fn right(pair: &mut Pair, _: &Call) -> HandlerResult {
    pair.1 = 2;
    Ok(())
}

/// Begins the saga `x` with `old`, and finishes it with `new`. Returns the value.
async fn finish_with(old: Saga<Pair>, new: Saga<Pair>) -> String {
    let log = Memory::new();
    let old = Engine::new(old, (), Leaves::new(log.clone(), 1)).unwrap();
    old.execute("x", (0, 0)).await.unwrap_err();

    let new = Engine::new(new, (), log).unwrap();
    assert_eq!(new.take_over().await.unwrap().completed, 1);
    new.status("x").await.unwrap().unwrap().value
}

#[tokio::test]
async fn steps_that_are_no_longer_parallel_keep_each_others_changes() {
    let old = Saga::new([parallel([
        branch(|pair: &mut Pair| &mut pair.0, [Step::new("left", left)]),
        branch(|pair: &mut Pair| &mut pair.1, [Step::new("right", right)]),
    ])]);
    let new = Saga::new([Step::new("left", left), Step::new("right", right)]);

    assert_eq!(finish_with(old, new).await, "[1,2]");
}

#[tokio::test]
async fn a_saga_inside_another_keeps_its_renames() {
    let outer = |inner| Saga::new([sub("inner", |pair: &mut Pair| pair, inner)]);
    let old = Saga::new([Step::new("old", left)]);
    let new = Saga::new([Step::new("new", left)]).renamed("old", "new");

    assert_eq!(finish_with(outer(old), outer(new)).await, "[1,0]");
}

#[test]
fn a_rename_that_is_not_clear_is_refused() {
    let saga = || Saga::new([Step::new("a", left), Step::new("b", right)]);

    for (saga, reason) in [
        (saga().renamed("old", "c"), "no step has that name"),
        (saga().renamed("a", "b"), "a step still has that name"),
        (saga().renamed("old", "a").renamed("old", "b"), "renamed twice"),
    ] {
        let error = Engine::new(saga, (), Memory::new()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn watch_finishes_the_sagas_that_a_release_without_their_step_has_parked() {
    let log = Memory::new();
    let clock = TokioClock::new();
    let known = Saga::new([Step::new("fax", act)]);
    let dying = Engine::builder(known.clone(), (), Leaves::new(log.clone(), 1));
    dying
        .clock(clock)
        .build()
        .unwrap()
        .execute("x", 1)
        .await
        .unwrap_err();

    let watch = async |saga, seconds| {
        let engine = Engine::builder(saga, (), log.clone())
            .clock(clock)
            .build()
            .unwrap();
        let watching = engine.watch(Duration::from_secs(5));
        timeout(Duration::from_secs(seconds), watching).await.unwrap_err();
        engine.health().await.unwrap();
        engine.status("x").await.unwrap().unwrap().outcome()
    };

    // The lease of 10 s and the 10 minutes for other releases span these restarts.
    let other = Saga::new([Step::new("mail", act)]);
    for _ in 0..3 {
        assert_eq!(watch(other.clone(), 200).await, "running");
    }
    assert_eq!(watch(other, 20).await, "parked");
    assert_eq!(watch(known, 20).await, "completed");
}

#[tokio::test(start_paused = true)]
async fn suspects_that_wait_for_their_turn_delay_no_other_saga() {
    /// More than are recovered at a time.
    const SUSPECTS: u64 = 4_500;

    async fn hang_unless_last(n: &mut u64, _: &Call) -> HandlerResult {
        if *n < SUSPECTS {
            pending::<()>().await;
        }
        Ok(())
    }

    let log = Memory::new();
    let quick = Saga::new([Step::new("call", act)]);
    let dying = || Engine::new(quick.clone(), (), Leaves::new(log.clone(), 1)).unwrap();
    let first = dying();
    for n in 0..SUSPECTS {
        first.execute(n, n).await.unwrap_err();
    }

    // These engines end before they have recorded anything. Their clocks are behind the sagas' last changes,
    // so they do not blame the log for that.
    for _ in 0..2 {
        let builder = Engine::builder(quick.clone(), (), Leaves::new(log.clone(), 1));
        let engine = builder.clock(ManualClock::new()).build().unwrap();
        assert_eq!(engine.take_over().await.unwrap().failed, SUSPECTS);
    }
    dying().execute("last", SUSPECTS).await.unwrap_err();

    let engine = Engine::new(Saga::new([Step::new("call", hang_unless_last)]), (), log).unwrap();
    timeout(Duration::from_secs(1), engine.take_over())
        .await
        .unwrap_err();
    assert!(engine.running() < SUSPECTS / 10, "suspects take turns");

    let outcome = engine.outcome("last", Duration::ZERO).await.unwrap();
    assert_eq!(outcome, Some(SagaOutcome::Completed(SUSPECTS)));
}

#[tokio::test]
async fn a_recovered_saga_shows_the_name_of_its_owner() {
    let log = Memory::new();
    let saga = Saga::new([Step::new("a", act)]);
    let dying = Engine::new(saga.clone(), (), Leaves::new(log.clone(), 1)).unwrap();
    dying.execute("x", 1).await.unwrap_err();

    let engine = Engine::builder(saga, (), log).owner("pod-2").build().unwrap();
    assert_eq!(engine.take_over().await.unwrap().completed, 1);
    assert_eq!(
        &*engine.status("x").await.unwrap().unwrap().head.lease.owner,
        "pod-2"
    );
}

/// Runs one process for at most a minute, or until a step notifies it. Its runtime ends with it.
fn run_process(saga: &Saga<u32, Arc<Notify>>, log: &Memory, clock: &ManualClock, new_sagas: u32) {
    let end = Arc::new(Notify::new());
    let builder = Engine::builder(saga.clone(), Arc::clone(&end), log.clone());
    let engine = builder.clock(clock.clone()).build().unwrap();

    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true);
    runtime.build().unwrap().block_on(async {
        for n in 0..new_sagas {
            let engine = engine.clone();
            tokio::spawn(async move { engine.execute(u64::from(n), n).await });
        }

        tokio::spawn(async move { engine.watch(Duration::from_secs(1)).await });
        let _ = timeout(Duration::from_secs(60), end.notified()).await;
    });

    clock.advance(Duration::from_secs(60));
}

async fn ids(log: &Memory, filter: ListFilter) -> Vec<String> {
    let heads = log.list(filter, None, 1_000).await.unwrap();
    heads.iter().map(|head| head.saga.to_string()).collect()
}

/// Runs `processes` in turn, the first of which begins `sagas`. Returns the parked and the running sagas.
fn run_processes(saga: &Saga<u32, Arc<Notify>>, sagas: u32, processes: u32) -> (Vec<String>, Vec<String>) {
    let log = Memory::new();
    let clock = ManualClock::at(Time::from_nanos(1_000_000_000_000));
    for process in 0..processes {
        run_process(saga, &log, &clock, if process == 0 { sagas } else { 0 });
    }

    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        (
            ids(&log, ListFilter::Parked).await,
            ids(&log, ListFilter::Due(1 << 53)).await,
        )
    })
}

#[test]
fn only_the_saga_that_ends_the_processes_is_parked() {
    async fn render(n: &mut u32, end: &Call<Arc<Notify>>) -> HandlerResult {
        if *n == 17 {
            sleep(Duration::from_millis(10)).await;
            end.notify_one();
            pending::<()>().await;
        }

        sleep(Duration::from_millis(500)).await;
        Ok(())
    }

    let (parked, running) = run_processes(&Saga::new([Step::new("render", render)]), 50, 6);
    assert_eq!((parked, running), (vec!["17".to_owned()], vec![]));
}

#[test]
fn a_step_that_is_retried_through_many_deployments_is_not_parked() {
    async fn refund(_: &mut u32, _: &Call<Arc<Notify>>) -> HandlerResult {
        Err(HandlerError::transient("the bank is down"))
    }

    let saga = Saga::new([]).pivot([saga::Forward::new("refund", refund).retry(Backoff::forever())]);
    assert_eq!(run_processes(&saga, 1, 10), (vec![], vec!["0".to_owned()]));
}
