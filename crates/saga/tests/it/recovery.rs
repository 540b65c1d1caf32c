//! Unfinished sagas of another process are finished completely, by a single owner, also by another release.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use clock::{Clock, ManualClock, Time};
use saga::{
    Backoff, Barrier, Call, Engine, ErrorKind, HandlerError, HandlerResult, Key, ListFilter, Memory, Phase,
    Recovered, Saga, SagaLog, SagaOutcome, Step,
};
use tokio::{
    sync::{Notify, Semaphore},
    time::timeout,
};

use crate::left::{Leaves, act, leave_and_recover, undo, unfinished};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_that_was_left_is_finished_and_those_that_keep_failing_hold_up_none() {
    let took = leave_and_recover(Memory::with_capacity(1_000_000), unfinished()).await;
    println!("{} sagas in memory were recovered in {took:?}", unfinished());
}

#[cfg(feature = "disk")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_that_was_left_on_disk_is_finished() {
    let scratch = testkit::Scratch::new().unwrap();
    let disk = backends::Disk::open(scratch.path()).await.unwrap();
    let log = saga::DiskLog::open(disk.clone(), "orders").await.unwrap();
    let took = leave_and_recover(log, unfinished()).await;
    println!("{} sagas on disk were recovered in {took:?}", unfinished());
    disk.close().await;
}

#[tokio::test(start_paused = true)]
async fn a_saga_that_its_owner_parks_during_a_take_over_is_reported_once() {
    async fn refuse(_: &mut u64, _: &Call) -> HandlerResult {
        Err(HandlerError::permanent("no"))
    }

    let saga = Saga::new([
        Step::new("a", act).undo(undo).retry_undo(Backoff::times(1)),
        Step::new("b", refuse),
    ]);
    let log = Memory::new();
    let owner = Engine::new(saga.clone(), (), log.clone()).unwrap();
    let outcome = owner.execute(100, 100).await.unwrap();
    assert_matches!(outcome, SagaOutcome::Parked { .. });

    // The successor has listed the saga just before it was parked.
    let mut heads = log.list(ListFilter::Parked, None, 1).await.unwrap();
    heads[0].phase = Phase::Running;
    let successor = Engine::new(saga, (), Leaves::new(log, u64::MAX).list_first(heads)).unwrap();

    let recovered = successor.take_over().await.unwrap();
    assert_eq!((recovered.parked, recovered.taken), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn one_engine_finishes_the_sagas_whose_log_failed_once_their_lease_has_ended() {
    let log = Memory::new();
    let clock = ManualClock::at(Time::from_nanos(1_000_000_000_000));
    let saga = Saga::new([Step::new("a", act), Step::new("b", act)]);
    let dying = Engine::builder(saga.clone(), (), Leaves::new(log.clone(), 1));
    let dying = dying.clock(clock.clone()).build().unwrap();

    for n in 0..100 {
        dying.execute(n, n).await.unwrap_err();
    }

    let failing = Arc::new(Leaves::new(log, 1));
    let log: Arc<dyn saga::DynSagaLog> = failing.clone();
    let engine = Engine::builder(saga, (), log)
        .clock(clock.clone())
        .build()
        .unwrap();
    let first = engine.take_over().await.unwrap();

    assert_eq!((first.completed, first.taken, first.failed), (0, 0, 100));

    failing.heal();

    assert_eq!(
        engine.recover().await.unwrap(),
        Recovered::default(),
        "their leases have not ended"
    );

    clock.advance(Duration::from_secs(11));
    let second = engine.recover().await.unwrap();
    assert_eq!((second.completed, second.taken, second.failed), (100, 0, 0));
}

/// A service that responds to some calls only after all others.
struct Busy {
    callers: AtomicU64,
    most_callers: AtomicU64,
    others: AtomicU64,
    have_answers: Semaphore,
}

async fn ask(n: &mut u64, busy: &Call<Busy>) -> HandlerResult {
    if n.is_multiple_of(10) {
        busy.have_answers.acquire().await?.forget();
        return Ok(());
    }

    let callers = busy.callers.fetch_add(1, Ordering::Relaxed) + 1;
    busy.most_callers.fetch_max(callers, Ordering::Relaxed);

    for _ in 0..10 {
        tokio::task::yield_now().await;
    }

    busy.callers.fetch_sub(1, Ordering::Relaxed);
    if busy.others.fetch_sub(1, Ordering::Relaxed) == 1 {
        busy.have_answers.add_permits(10);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn recovered_sagas_take_turns_and_a_stuck_one_delays_no_other() {
    let log = Memory::new();
    let dying = Saga::new([Step::new("ask", act)]);
    let dying = Engine::new(dying, (), Leaves::new(log.clone(), 1)).unwrap();

    for n in 0..100 {
        dying.execute(n, n).await.unwrap_err();
    }

    let callers = AtomicU64::new(0);
    let most_callers = AtomicU64::new(0);
    let others = AtomicU64::new(90);

    let busy = Busy {
        callers,
        most_callers,
        others,
        have_answers: Semaphore::new(0),
    };

    let saga = Saga::new([Step::new("ask", ask)]);
    let engine = Engine::builder(saga, busy, log)
        .recovery_concurrency(3)
        .build()
        .unwrap();
    let recovered = timeout(Duration::from_secs(60), engine.take_over()).await;
    assert_eq!(recovered.expect("it goes on").unwrap().completed, 100);
    assert_eq!(engine.services().most_callers.load(Ordering::Relaxed), 3);
}

/// Counts its effects. Each call waits for a permit.
struct Slow {
    arrived: Notify,
    go: Semaphore,
    barrier: Barrier<u32>,
}

async fn slow(effects: &mut u32, world: &Call<Arc<Slow>>) -> HandlerResult {
    world.arrived.notify_one();
    world.go.acquire().await?.forget();
    *effects = world.barrier.act(world.key(), || Ok(1))?;
    Ok(())
}

const KEY: Key<'_> = Key {
    saga: "x",
    step: "slow",
    is_undo: false,
};

fn slow_saga() -> Saga<u32, Arc<Slow>> {
    Saga::new([Step::new("slow", slow), Step::new("slower", slow)])
}

fn slow_world(permits: usize) -> Arc<Slow> {
    Arc::new(Slow {
        arrived: Notify::new(),
        go: Semaphore::new(permits),
        barrier: Barrier::new(),
    })
}

#[tokio::test]
async fn a_process_that_was_stopped_and_comes_back_changes_nothing() {
    let log = Memory::new();
    let clock = ManualClock::at(Time::from_nanos(1_000_000_000_000));
    let stopped = slow_world(0);
    let one = Engine::builder(slow_saga(), Arc::clone(&stopped), log.clone())
        .clock(clock.clone())
        .build()
        .unwrap();
    let running = tokio::spawn(async move { one.execute("x", 0).await });

    stopped.arrived.notified().await;

    let two = Engine::builder(slow_saga(), slow_world(2), log.clone())
        .clock(clock.clone())
        .build()
        .unwrap();

    assert_eq!(
        two.recover().await.unwrap(),
        Recovered::default(),
        "its lease has not ended"
    );

    clock.advance(Duration::from_secs(11));
    assert_eq!(two.recover().await.unwrap().completed, 1);

    let finished = log.load(&"x".into()).await.unwrap();

    stopped.go.add_permits(2);
    let error = running.await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
    assert_eq!(log.load(&"x".into()).await.unwrap(), finished);
}

#[tokio::test]
async fn a_saga_goes_on_when_its_caller_stops_waiting() {
    let world = slow_world(0);
    let engine = Engine::new(slow_saga(), Arc::clone(&world), Memory::new()).unwrap();
    let execute = engine.execute("x", 0);
    tokio::select! {
        _ = execute => unreachable!("it waits"),
        () = world.arrived.notified() => {}
    }
    assert_eq!(engine.running(), 1);

    let error = engine.execute("x", 0).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert!(error.to_string().contains("running"), "{error}");

    // Other callers can wait for the end of the saga, in this process and in others.
    let other = Engine::new(slow_saga(), slow_world(0), engine.log().clone()).unwrap();
    let error = engine.outcome("x", Duration::from_millis(1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    assert_eq!(engine.outcome("y", Duration::MAX).await.unwrap(), None);

    let go = async { world.go.add_permits(2) };
    let (here, there, joined, ()) = tokio::join!(
        engine.outcome("x", Duration::MAX),
        other.outcome("x", Duration::MAX),
        other.execute_or_join("x", 0),
        go
    );

    assert_eq!(
        [here.unwrap(), there.unwrap()],
        [Some(SagaOutcome::Completed(1)), Some(SagaOutcome::Completed(1))]
    );
    assert_eq!(joined.unwrap(), SagaOutcome::Completed(1));

    assert_eq!(
        other.services().barrier.act(KEY, || Ok(7)).unwrap(),
        7,
        "it begins nothing"
    );

    engine.close().await.unwrap();
    assert_eq!(engine.status("x").await.unwrap().unwrap().outcome(), "completed");
    assert_eq!(
        engine.execute("y", 0).await.unwrap_err().kind(),
        ErrorKind::Closed
    );
}

#[tokio::test]
async fn other_releases_finish_a_saga_by_the_steps_that_it_began_with() {
    let log = Memory::new();
    let old = Saga::new([
        Step::new("a", act).undo(undo),
        Step::new("b", act).undo(undo),
        Step::new("c", act).undo(undo),
    ]);
    Engine::new(old, (), Leaves::new(log.clone(), 2))
        .unwrap()
        .execute("x", 1)
        .await
        .unwrap_err();

    let without_c = Saga::new([Step::new("a", act).undo(undo), Step::new("b", act).undo(undo)]);
    let before = log.load(&"x".into()).await.unwrap();

    let recovered = Engine::new(without_c, (), log.clone())
        .unwrap()
        .take_over()
        .await
        .unwrap();

    assert_eq!(recovered.foreign, 1, "{recovered:?}");
    // An engine that cannot read the value does not claim the saga either.
    async fn text(_: &mut String, _: &Call) -> HandlerResult {
        Ok(())
    }

    let of_text = Saga::new(["a", "b", "c"].map(|name| Step::new(name, text)));
    let recovered = Engine::new(of_text, (), log.clone())
        .unwrap()
        .take_over()
        .await
        .unwrap();

    assert_eq!(recovered.foreign, 1, "{recovered:?}");

    assert_eq!(
        log.load(&"x".into()).await.unwrap(),
        before,
        "its lease is as it was"
    );

    async fn never(_: &mut u64, _: &Call) -> HandlerResult {
        unreachable!("it was not there when the saga began")
    }

    let newer = Saga::new([
        Step::new("c", act).undo(undo),
        Step::new("new", never).undo(undo),
        Step::new("b", act).undo(undo),
        Step::new("a", act).undo(undo),
    ]);

    let engine = Engine::new(newer, (), log).unwrap();
    assert_eq!(engine.take_over().await.unwrap().completed, 1);

    let steps = engine.status("x").await.unwrap().unwrap().steps;
    assert_eq!(
        steps.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(),
        ["a", "b", "c"]
    );
}

#[tokio::test(start_paused = true)]
async fn an_engine_that_watches_recovers_by_itself() {
    let log = Memory::new();
    let saga = Saga::new([Step::new("a", act).undo(undo), Step::new("b", act).undo(undo)]);
    Engine::new(saga.clone(), (), Leaves::new(log.clone(), 1))
        .unwrap()
        .execute("x", 1)
        .await
        .unwrap_err();

    let clock = ManualClock::at(clock::WallClock.now() + Duration::from_secs(60));
    let engine = Engine::builder(saga, (), log.clone())
        .clock(clock)
        .build()
        .unwrap();
    let watching = tokio::spawn({
        let engine = engine.clone();
        async move { engine.watch(Duration::from_secs(5)).await }
    });

    while log.load(&"x".into()).await.unwrap().unwrap().head.phase != Phase::Ended {
        tokio::task::yield_now().await;
    }

    engine.close().await.unwrap();
    watching.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lease_ends_in_time_though_the_clock_was_set_back() {
    let log = Memory::new();
    let saga = Saga::new([Step::new("a", act).undo(undo), Step::new("b", act).undo(undo)]);
    let ahead = ManualClock::at(clock::WallClock.now() + Duration::from_hours(1));
    let dying = Engine::builder(saga.clone(), (), Leaves::new(log.clone(), 1))
        .clock(ahead)
        .build()
        .unwrap();

    dying.execute("x", 1).await.unwrap_err();
    let next = Engine::new(saga, (), log.clone()).unwrap();
    let watching = tokio::spawn({
        let next = next.clone();
        async move { next.watch(Duration::from_secs(5)).await }
    });
    let ended = next.outcome("x", Duration::from_secs(60)).await.unwrap();

    assert_eq!(ended, Some(SagaOutcome::Completed(1)));
    next.close().await.unwrap();
    watching.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lease_from_a_clock_that_was_ahead_ends_although_a_load_fails() {
    let log = Memory::new();
    let saga = Saga::new([Step::new("a", act).undo(undo), Step::new("b", act).undo(undo)]);
    let ahead = ManualClock::at(clock::WallClock.now() + Duration::from_hours(1));
    let dying = Engine::builder(saga.clone(), (), Leaves::new(log.clone(), 1))
        .clock(ahead)
        .build()
        .unwrap();
    dying.execute("x", 1).await.unwrap_err();

    let failing_log = Leaves::new(log.clone(), u64::MAX).fail_first_load();
    let next = Engine::new(saga.clone(), (), failing_log).unwrap();
    let watching = tokio::spawn({
        let next = next.clone();
        async move { next.watch(Duration::from_secs(5)).await }
    });

    // Another engine waits, so that the failure hits the recovery.
    let observer = Engine::new(saga, (), log).unwrap();
    let ended = observer.outcome("x", Duration::from_secs(180)).await.unwrap();

    assert_eq!(ended, Some(SagaOutcome::Completed(1)));
    next.close().await.unwrap();
    watching.await.unwrap();
}

#[test]
fn a_participant_has_each_effect_once_in_whatever_order_it_is_asked() {
    let key = |is_undo| Key {
        saga: "a",
        step: "b",
        is_undo,
    };

    // Every order of up to six calls. Each bit says whether the call is a compensation.
    for length in 1..=6 {
        for order in 0..1_u32 << length {
            let barrier = Barrier::new();
            let net = std::cell::Cell::new(0);

            let mut last_undone = false;
            for index in 0..length {
                if order >> index & 1 == 1 {
                    let undo = |(): &()| {
                        net.set(net.get() - 1);
                        Ok(())
                    };
                    barrier.undo(key(true), undo).unwrap();
                    last_undone = true;
                } else {
                    let acted = barrier.act(key(false), || {
                        net.set(net.get() + 1);
                        Ok(())
                    });
                    assert_eq!(acted.is_err(), last_undone, "{order:b}");
                }

                assert_eq!(net.get(), i32::from(!last_undone), "{order:b}");
            }
        }
    }
}
