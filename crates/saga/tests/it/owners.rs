//! Only one engine runs a saga at a time. Each test forces one interleaving of claims, appends and renewals.

use std::{assert_matches, time::Duration};

use parking_lot::Mutex;
use saga::{
    Call, Engine, Error, ErrorKind, HandlerResult, ManualClock, Recovered, Result, Saga, SagaLog,
    SagaOutcome, Step, Time, TokioClock,
};
use tokio::{
    sync::Notify,
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{
    left::Leaves,
    server::{Point, Server},
};

const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(10);
const START: Time = Time::from_nanos(1_000_000_000_000);

#[tokio::test(start_paused = true)]
async fn the_loser_of_a_claim_calls_no_step() {
    let world = World::new();
    world.abandon_saga().await;
    let winner = world.process(&["a"]);
    let loser = world.process(&[]);

    // The loser has listed the saga. Before it loads it, the winner claims it and calls a step.
    let rival = winner.clone();
    world.log.once(Point::BeforeLoad, async move {
        rival.take_over_until_held().await;
        Ok(())
    });

    assert_eq!(loser.engine.recover().await.unwrap().taken, 1);
    assert_eq!((winner.calls().as_str(), loser.calls().as_str()), ("a", ""));
}

#[tokio::test(start_paused = true)]
async fn a_claim_includes_a_whole_lease() {
    let world = World::new();
    world.abandon_saga().await;
    let owner = world.process(&[]);
    let rival = world.process(&[]);

    // The response to the claim is slow, so the owner cannot renew the lease yet.
    let clock = world.clock.clone();
    world.log.once(Point::AfterClaim, async move {
        clock.advance(LEASE - SECOND);
        assert_eq!(rival.engine.recover().await?, Recovered::default());
        Ok(())
    });

    assert_eq!(owner.engine.recover().await.unwrap().completed, 1);
}

#[tokio::test(start_paused = true)]
async fn a_successor_continues_after_a_record_that_was_stored_just_before_its_claim() {
    let world = World::new();
    let owner = world.process(&["a", "b"]);
    let successor = world.process(&[]);
    owner.execute_until_held().await;

    world.log.once(Point::BeforeClaim, async move {
        owner.advance_until_held().await;
        Ok(())
    });

    assert_eq!(successor.engine.take_over().await.unwrap().completed, 1);
    assert_eq!(successor.calls(), "b c");
    assert_eq!(world.outcome().await, Some(SagaOutcome::Completed(3)));
}

#[tokio::test(start_paused = true)]
async fn a_take_over_skips_the_sagas_of_its_own_engine() {
    for is_recovered in [false, true] {
        let world = World::new();
        let owner = world.process(&["a"]);
        if is_recovered {
            world.abandon_saga().await;
            owner.take_over_until_held().await;
        } else {
            owner.execute_until_held().await;
        }

        let recovered = timeout(SECOND, owner.engine.take_over()).await.unwrap();
        assert_eq!(recovered.unwrap(), Recovered::default());
        assert_eq!(owner.calls(), "a");
    }
}

#[tokio::test(start_paused = true)]
async fn an_engine_that_cannot_run_a_saga_does_not_fence_an_owner_that_is_late() {
    let world = World::new();
    let owner = world.process(&["a"]);
    let running = owner.execute_until_held().await;
    world.clock.advance(LEASE + SECOND);

    let other = Engine::builder(
        Saga::new([Step::new("other", act)]),
        Services::default(),
        world.log.clone(),
    );
    let other = other.clock(world.clock.clone()).build().unwrap();
    assert_eq!(other.recover().await.unwrap().foreign, 1);

    owner.services().go.notify_one();
    assert_eq!(running.await.unwrap().unwrap(), SagaOutcome::Completed(3));
}

#[tokio::test(start_paused = true)]
async fn an_owner_does_not_rely_on_the_renewal_in_a_retried_record() {
    let world = World::new();
    let owner = world.process(&["b"]);

    // The log already has the record when the retry arrives, so it ignores the new lease in the retry.
    let clock = world.clock.clone();
    world.log.once(Point::AfterRecord, async move {
        clock.advance(LEASE);
        Err(Error::new(ErrorKind::Timeout, "server", "append", "no response"))
    });
    owner.execute_until_held().await;

    world.clock.advance(SECOND);
    let rival = world.process(&[]);
    assert_eq!(rival.engine.recover().await.unwrap(), Recovered::default());
}

#[tokio::test(start_paused = true)]
async fn a_former_owner_abandons_its_call_at_the_next_renewal() {
    let world = World::new();
    let running = world.process(&["a"]).execute_until_held().await;
    assert_eq!(world.process(&[]).engine.take_over().await.unwrap().completed, 1);

    let result = timeout(LEASE / 2, running).await.unwrap().unwrap();
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Conflict);
}

#[tokio::test(start_paused = true)]
async fn a_former_owner_does_not_report_a_saga_that_its_successor_has_finished() {
    let world = World::new();
    let owner = world.process(&["c"]);
    let running = owner.execute_until_held().await;
    assert!(owner.engine.cancel("x").await.unwrap());

    let successor = world.process(&[]);
    world.log.once(Point::BeforeEnd, async move {
        assert_eq!(successor.engine.take_over().await?.undone, 1);
        Ok(())
    });

    owner.services().go.notify_one();
    assert_eq!(running.await.unwrap().unwrap_err().kind(), ErrorKind::Conflict);
}

#[tokio::test(start_paused = true)]
async fn after_a_failover_an_owner_yields_to_a_successor_with_the_same_epoch() {
    let world = World::new();
    world.abandon_saga().await;
    let owner = world.process(&["b"]);
    let running = owner.take_over_until_held().await;

    // The replica has never seen the first claim, so it hands out the same epoch again.
    world.log.fail_over(1).await;
    world.process(&["a"]).take_over_until_held().await;

    owner.services().go.notify_one();
    assert_eq!(running.await.unwrap().unwrap().taken, 1);
    assert_eq!(owner.calls(), "a b");
}

#[tokio::test(start_paused = true)]
async fn after_a_failover_an_owner_does_not_restore_its_records_over_those_of_its_predecessor() {
    let world = World::new();
    let predecessor = world.process(&["a", "b"]);
    predecessor.execute_until_held().await;
    let owner = world.process(&["b"]);
    let running = owner.take_over_until_held().await;

    // The replica accepts the old epoch again, until the owner repeats its claim.
    world.log.fail_over(1).await;
    world.log.once(Point::BeforeClaim, async move {
        predecessor.advance_until_held().await;
        Ok(())
    });

    owner.services().go.notify_one();
    assert_eq!(running.await.unwrap().unwrap().taken, 1);
    assert_eq!(owner.calls(), "a b");
}

#[tokio::test(start_paused = true)]
async fn after_a_failover_an_owner_continues_in_the_epoch_that_the_replica_gives_it() {
    let world = World::new();
    world.abandon_saga().await;
    for _ in 0..10 {
        let head = world.log.load(&"x".into()).await.unwrap().unwrap().head;
        world.log.claim(&head, &head.lease).await.unwrap().unwrap();
    }

    let owner = world.process(&["b"]);
    let running = owner.take_over_until_held().await;
    world.log.fail_over(1).await;

    owner.services().go.notify_one();
    assert_eq!(running.await.unwrap().unwrap().completed, 1);
    assert_eq!(world.outcome().await, Some(SagaOutcome::Completed(3)));
}

#[tokio::test(start_paused = true)]
async fn a_live_owner_keeps_its_saga_however_long_its_steps_take() {
    async fn work(millis: &mut Vec<u64>, _: &Call) -> HandlerResult {
        sleep(Duration::from_millis(millis.remove(0))).await;
        Ok(())
    }

    for (millis, clock_ahead) in [
        // Each step is too short for a renewal of its own, and the last one outlasts the first lease.
        ([2_900; 4], Duration::ZERO),
        // A long step starts when only half of the lease is left.
        ([2_400, 2_400, 60_000, 0], Duration::ZERO),
        ([0, 60_000, 0, 0], 3_600 * SECOND),
    ] {
        let log = Server::default();
        let engine = |start| {
            let saga = Saga::new(["a", "b", "c", "d"].map(|name| Step::new(name, work)));
            let builder = Engine::builder(saga, (), log.clone()).lease(LEASE);
            builder.clock(TokioClock::starting_at(start)).build().unwrap()
        };
        let owner = engine(START + clock_ahead);
        let rival = engine(START);

        let outcome = tokio::select! {
            biased;
            outcome = owner.execute("x", millis.to_vec()) => outcome,
            () = rival.watch(SECOND / 4) => unreachable!("the rival is not closed"),
        };
        assert_matches!(outcome, Ok(SagaOutcome::Completed(_)), "{millis:?}: {outcome:?}");
    }
}

/// A log with at most one saga, `x`, which has the steps `a`, `b` and `c`.
struct World {
    log: Server,
    clock: ManualClock,
}

#[derive(Clone)]
struct Process {
    engine: Engine<u32, Services, Server>,
}

#[derive(Default)]
struct Services {
    calls: Mutex<Vec<String>>,
    /// These steps notify `arrived`, and then wait for `go`.
    held_steps: &'static [&'static str],
    arrived: Notify,
    go: Notify,
}

impl World {
    fn new() -> Self {
        Self {
            log: Server::default(),
            clock: ManualClock::at(START),
        }
    }

    fn process(&self, held_steps: &'static [&'static str]) -> Process {
        let services = Services {
            held_steps,
            ..Services::default()
        };
        let builder = Engine::builder(saga(), services, self.log.clone()).lease(LEASE);
        Process {
            engine: builder.clock(self.clock.clone()).build().unwrap(),
        }
    }

    /// Leaves the saga at its first step, with an expired lease.
    async fn abandon_saga(&self) {
        let builder = Engine::builder(saga(), Services::default(), Leaves::new(self.log.clone(), 1));
        let dying = builder.clock(self.clock.clone()).build().unwrap();
        dying.execute("x", 0).await.unwrap_err();
        self.clock.advance(LEASE + SECOND);
    }

    async fn outcome(&self) -> Option<SagaOutcome<u32>> {
        self.process(&[]).engine.outcome("x", SECOND).await.unwrap()
    }
}

impl Process {
    fn services(&self) -> &Services {
        self.engine.services()
    }

    fn calls(&self) -> String {
        self.services().calls.lock().join(" ")
    }

    async fn execute_until_held(&self) -> JoinHandle<Result<SagaOutcome<u32>>> {
        let engine = self.engine.clone();
        let running = tokio::spawn(async move { engine.execute("x", 0).await });
        self.until_held().await;
        running
    }

    async fn take_over_until_held(&self) -> JoinHandle<Result<Recovered>> {
        let engine = self.engine.clone();
        let running = tokio::spawn(async move { engine.take_over().await });
        self.until_held().await;
        running
    }

    /// Lets the held step return, and waits for the next one.
    async fn advance_until_held(&self) {
        self.services().go.notify_one();
        self.until_held().await;
    }

    async fn until_held(&self) {
        timeout(SECOND, self.services().arrived.notified()).await.unwrap();
    }
}

fn saga() -> Saga<u32, Services> {
    Saga::new(["a", "b", "c"].map(|name| Step::new(name, act).undo(undo)))
}

async fn undo(done: &mut u32, _: &Call<Services>) -> HandlerResult {
    *done -= 1;
    Ok(())
}

async fn act(done: &mut u32, services: &Call<Services>) -> HandlerResult {
    let step = services.key().step;
    services.calls.lock().push(step.to_owned());
    if services.held_steps.contains(&step) {
        services.arrived.notify_one();
        services.go.notified().await;
    }

    *done += 1;
    Ok(())
}
