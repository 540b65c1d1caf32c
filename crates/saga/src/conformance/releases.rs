//! Sagas in flight finish or are parked, whatever a release changes and however often their processes end.
//!
//! These are conformance cases. They run engines on the log, since the rule of recovery relies on what a log
//! keeps in the head. A process "ends" in a step that never returns: its lease is too long to be renewed
//! during a case, and a manual clock ends it.

use std::{future::pending, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Case, Fixture};
use crate::{
    Call, DynSagaLog, Engine, ErrorKind, Forward, HandlerError, HandlerResult, History, ListFilter,
    ManualClock, Operator, Recovered, Saga, SagaId, Step, StepState, Time, Value,
};

const LEASE: Duration = Duration::from_hours(1);
const GRACE: Duration = Duration::from_hours(2);

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        the_old_release_gets_a_saga_that_the_new_one_cannot_undo,
        after_an_outage_the_first_release_to_start_waits_for_others,
        restarts_do_not_extend_the_time_for_other_releases,
        a_release_that_has_the_missing_code_resumes_the_parked_saga,
        a_missing_compensation_parks_the_saga,
        a_renamed_step_keeps_its_key,
        a_removed_step_parks_the_saga_until_a_release_has_it_again,
        an_operator_settles_a_saga_whose_value_cannot_be_read,
        an_operator_settles_a_saga_that_no_release_has,
        a_step_that_keeps_ending_its_process_is_parked,
        an_orderly_stop_does_not_count_as_a_crash,
    ]
}

async fn the_old_release_gets_a_saga_that_the_new_one_cannot_undo(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    let new = shop.engine(Saga::<u32, _>::new([
        Step::new("charge", act),
        Step::new("confirm", refuse),
    ]));

    shop.clock.advance(GRACE - Duration::from_secs(1));
    assert_eq!(new.recover().await.unwrap().foreign, 1);
    new.health().await.unwrap();

    assert_eq!(shop.recover(order(refuse)).await.undone, 1);
    assert_eq!(shop.calls(), ["a/charge/undo"]);
    new.health().await.unwrap();
}

async fn after_an_outage_the_first_release_to_start_waits_for_others(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    let new = Saga::<u32, _>::new([Step::new("charge", act).undo(act)]);

    shop.clock.advance(10 * GRACE);
    assert_eq!(shop.recover(new).await.foreign, 1);
    assert_eq!(shop.recover(order(act)).await.completed, 1);
}

async fn restarts_do_not_extend_the_time_for_other_releases(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    let new = Saga::<u32, _>::new([Step::new("charge", act).undo(act)]);
    let second = Duration::from_secs(1);

    for time in [10 * GRACE, GRACE / 2, GRACE / 2 - second] {
        shop.clock.advance(time);
        assert_eq!(shop.recover(new.clone()).await.foreign, 1);
    }

    shop.clock.advance(second);
    assert_eq!(shop.recover(new).await.parked, 1);
}

async fn a_release_that_has_the_missing_code_resumes_the_parked_saga(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    let other_value = Saga::<String, _>::new([Step::new("charge", act).undo(act), Step::new("confirm", act)]);
    let without_refund = Saga::<u32, _>::new([Step::new("charge", act), Step::new("confirm", act)]);
    assert_eq!(shop.recover_after_grace(other_value.clone()).await.parked, 1);

    // A release that would meet an obstacle itself leaves the saga parked.
    assert_eq!(shop.recover(other_value).await, Recovered::default());
    assert_eq!(shop.recover(without_refund).await, Recovered::default());

    assert_eq!(shop.recover(order(act)).await.completed, 1);
    assert_eq!(shop.calls(), ["a/confirm/do"]);
}

async fn a_missing_compensation_parks_the_saga(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    let new = Saga::<u32, _>::new([Step::new("confirm", refuse)]).pivot([Forward::new("charge", act)]);

    assert_eq!(shop.recover_after_grace(new).await.parked, 1);
    shop.assert_parked("charge", "lacks the compensation of charge")
        .await;

    shop.operator
        .resolve(&shop.id, "charge", "refunded")
        .await
        .unwrap();
    assert_eq!(shop.history().await.outcome(), "undone");
    assert!(shop.calls().is_empty());
}

async fn a_renamed_step_keeps_its_key(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    let new = Saga::<u32, _>::new([Step::new("pay", act).undo(act), Step::new("confirm", refuse)]);

    assert_eq!(shop.recover(new.renamed("charge", "pay")).await.undone, 1);
    assert_eq!(shop.calls(), ["a/charge/undo"]);
}

async fn a_removed_step_parks_the_saga_until_a_release_has_it_again(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    let new = Saga::<u32, _>::new([Step::new("charge", act).undo(act)]);

    assert_eq!(shop.recover_after_grace(new.clone()).await.parked, 1);
    shop.assert_parked("confirm", "lacks a step named confirm").await;

    // The time for other releases begins again.
    shop.operator.retry(&shop.id).await.unwrap();
    assert_eq!(shop.recover(new).await.foreign, 1);
    assert_eq!(shop.recover(order(act)).await.completed, 1);
    assert_eq!(shop.calls(), ["a/confirm/do"]);
}

async fn an_operator_settles_a_saga_whose_value_cannot_be_read(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    let new = Saga::<String, _>::new([Step::new("charge", act).undo(act), Step::new("confirm", act)]);
    assert_eq!(shop.recover(new.clone()).await.foreign, 1);

    assert_eq!(shop.recover_after_grace(new.clone()).await.parked, 1);
    shop.assert_parked("confirm", "cannot read the stored value")
        .await;
    shop.operator
        .refuse(&shop.id, "confirm", "not sent")
        .await
        .unwrap();

    assert_eq!(shop.recover_after_grace(new).await.parked, 1);
    shop.assert_parked("charge", "cannot read the stored value").await;
    shop.operator
        .resolve(&shop.id, "charge", "refunded")
        .await
        .unwrap();

    assert_eq!(shop.history().await.outcome(), "undone");
    assert!(shop.calls().is_empty());
}

async fn an_operator_settles_a_saga_that_no_release_has(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    assert!(shop.log.cancel(&shop.id).await.unwrap());
    assert_eq!(shop.operator.park_abandoned(GRACE, "removed").await.unwrap(), 0);

    shop.clock.advance(GRACE);
    assert_eq!(shop.operator.park_abandoned(GRACE, "removed").await.unwrap(), 1);
    assert_eq!(shop.recover(order(act)).await, Recovered::default());
    shop.assert_parked("charge", "removed").await;

    shop.operator
        .resolve(&shop.id, "charge", "refunded")
        .await
        .unwrap();
    assert_eq!(shop.history().await.outcome(), "undone");

    let error = shop.operator.park(&shop.id, "again").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

async fn a_step_that_keeps_ending_its_process_is_parked(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;
    for _ in 0..4 {
        let engine = shop.engine(order(end_process));
        shop.run_until_it_ends(async move { _ = engine.recover().await })
            .await;
    }

    assert_eq!(shop.recover(order(act)).await.parked, 1);
    assert_eq!(shop.recover(order(act)).await, Recovered::default());
    shop.assert_parked("confirm", "ended during this call").await;

    shop.operator.undo(&shop.id, "too large").await.unwrap();
    assert_eq!(shop.recover(order(act)).await.undone, 1);
    assert_eq!(shop.calls(), ["a/charge/undo"]);
}

async fn an_orderly_stop_does_not_count_as_a_crash(fixture: Fixture) {
    let shop = Shop::with_orphan(fixture).await;

    // One more crash would park the saga.
    for is_orderly in [true, true, false, false, false] {
        let engine = shop.engine(order(end_process));
        let process = engine.clone();
        shop.run_until_it_ends(async move { _ = process.recover().await })
            .await;

        if is_orderly {
            assert_eq!(engine.close().await.unwrap_err().kind(), ErrorKind::Timeout);
            shop.clock.advance(LEASE);
        }
    }

    assert_eq!(shop.recover(order(act)).await.completed, 1);
}

struct Shop {
    log: Arc<dyn DynSagaLog>,
    operator: Operator<Arc<dyn DynSagaLog>>,
    clock: ManualClock,
    services: Arc<Services>,
    id: SagaId,
}

#[derive(Default)]
struct Services {
    /// The keys of the calls that had an effect.
    calls: Mutex<Vec<String>>,
    process_ended: Notify,
}

impl Shop {
    /// A shop with an order that is charged, whose process has ended in `confirm`, and whose lease ends now.
    async fn with_orphan(fixture: Fixture) -> Self {
        let clock = ManualClock::at(Time::from_nanos(1_000_000_000_000));
        let shop = Self {
            log: fixture.log,
            operator: Operator::new(fixture.second_handle).clock(clock.clone()),
            clock,
            services: Arc::default(),
            id: "a".into(),
        };

        let engine = shop.engine(order(end_process));
        shop.run_until_it_ends(async move { _ = engine.execute("a", 50).await })
            .await;
        assert_eq!(shop.calls(), ["a/charge/do"]);
        shop
    }

    fn engine<T: Value>(
        &self,
        saga: Saga<T, Arc<Services>>,
    ) -> Engine<T, Arc<Services>, Arc<dyn DynSagaLog>> {
        Engine::builder(saga, Arc::clone(&self.services), Arc::clone(&self.log))
            .clock(self.clock.clone())
            .lease(LEASE)
            .park_after(GRACE)
            .drain(Duration::ZERO)
            .manual_recovery()
            .build()
            .unwrap()
    }

    async fn recover<T: Value>(&self, saga: Saga<T, Arc<Services>>) -> Recovered {
        self.engine(saga).recover().await.unwrap()
    }

    /// Recovers with an engine that has run for the grace period.
    async fn recover_after_grace<T: Value>(&self, saga: Saga<T, Arc<Services>>) -> Recovered {
        let engine = self.engine(saga);
        self.clock.advance(GRACE);
        engine.recover().await.unwrap()
    }

    /// Runs a process until it ends in a step, and lets its lease end.
    async fn run_until_it_ends(&self, process: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(process);
        let ended = tokio::time::timeout(Duration::from_secs(120), self.services.process_ended.notified());
        assert!(ended.await.is_ok(), "the step was not called");
        self.clock.advance(LEASE);
    }

    /// Takes the calls so far.
    fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.services.calls.lock())
    }

    async fn history(&self) -> History {
        self.operator.show(&self.id).await.unwrap().unwrap()
    }

    async fn assert_parked(&self, step: &str, reason: &str) {
        let history = self.history().await;
        assert!(
            history.steps.contains(&(step.to_owned(), StepState::Parked)),
            "{history:?}"
        );
        assert!(
            history.entries.last().unwrap().reason.contains(reason),
            "{history:?}"
        );

        let parked = self.operator.list(ListFilter::Parked, None, 10).await.unwrap();
        assert_eq!(parked, [history.head]);
    }
}

/// The saga of the first release.
fn order(confirm: impl for<'a> crate::Handler<'a, u32, Arc<Services>>) -> Saga<u32, Arc<Services>> {
    Saga::new([Step::new("charge", act).undo(act), Step::new("confirm", confirm)])
}

async fn act<T>(_: &mut T, call: &Call<Arc<Services>>) -> HandlerResult {
    call.calls.lock().push(call.key().to_string());
    Ok(())
}

async fn refuse(_: &mut u32, _: &Call<Arc<Services>>) -> HandlerResult {
    Err(HandlerError::permanent("sold out"))
}

async fn end_process(_: &mut u32, call: &Call<Arc<Services>>) -> HandlerResult {
    call.process_ended.notify_one();
    pending().await
}
