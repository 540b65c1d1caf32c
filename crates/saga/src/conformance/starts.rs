//! `Engine::start` succeeds only for a saga that is stored, and waits for no step. An id is only repeated by a
//! true retry.
//!
//! These are conformance cases. In a `Scenario`, no step returns until the case allows it.

use std::time::Duration;

use tokio::sync::oneshot;

use super::{
    Case, Fixture,
    scenario::{Point, Scenario, without_hanging},
};
use crate::{Error, ErrorKind, Result, Retry, SagaOutcome};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_started_saga_is_stored_once_and_survives_a_crash,
        a_start_fails_unless_the_log_acknowledges_it,
        a_dropped_start_continues_through_a_short_outage,
        closing_waits_for_started_sagas_and_rejects_new_ones,
        an_id_is_refused_with_another_value_or_kind,
    ]
}

async fn a_started_saga_is_stored_once_and_survives_a_crash(fixture: Fixture) {
    let order = Scenario::new(fixture);
    assert!(order.start().await.unwrap());
    assert!(order.history().await.is_some());
    assert!(!order.start().await.unwrap(), "it is running");

    // The first step never returns, which looks like a crash to the log.
    order.wait_for_calls(1).await;
    assert_eq!(order.recover().await, 1);
    assert!(!order.start().await.unwrap(), "it is finished");
}

async fn a_start_fails_unless_the_log_acknowledges_it(fixture: Fixture) {
    let order = Scenario::new(fixture);

    for (point, is_stored) in [(Point::BeforeBegin, false), (Point::AfterBegin, true)] {
        order.once(point, async { outage(Retry::Never) });
        assert_eq!(order.start().await.unwrap_err().kind(), ErrorKind::Unavailable);
        assert_eq!(order.history().await.is_some(), is_stored);
        assert_eq!(order.engine.running(), 0);
    }

    // Only the response was lost, so the client's retry finds the saga.
    assert!(!order.start().await.unwrap());
    assert_eq!(order.recover().await, 1);
}

async fn a_dropped_start_continues_through_a_short_outage(fixture: Fixture) {
    let order = Scenario::new(fixture);
    let (arrive, has_arrived) = oneshot::channel();
    let (resume, may_resume) = oneshot::channel();
    order.once(Point::BeforeBegin, async {
        arrive.send(()).unwrap();
        may_resume.await.unwrap();
        outage(Retry::Safe)
    });
    order.once(Point::AfterBegin, async { outage(Retry::Ambiguous) });

    let client = order.clone();
    let request = tokio::spawn(async move { client.start().await });
    without_hanging(has_arrived).await.unwrap();
    request.abort();
    assert!(request.await.unwrap_err().is_cancelled());

    resume.send(()).unwrap();
    order.wait_for_calls(1).await;
    order.assert_completes().await;
}

async fn closing_waits_for_started_sagas_and_rejects_new_ones(fixture: Fixture) {
    let order = Scenario::new(fixture);
    assert!(order.start().await.unwrap());
    assert_eq!(order.engine.running(), 1);

    order.respond(2);
    order.engine.close().await.unwrap();
    assert_eq!(order.history().await.unwrap().outcome(), "completed");

    let error = order.engine.start("late", 0).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed);
    assert!(order.engine.status("late").await.unwrap().is_none());
}

async fn an_id_is_refused_with_another_value_or_kind(fixture: Fixture) {
    let order = Scenario::new(fixture);
    assert!(order.start().await.unwrap());

    // The first step has changed the value to 1, but only the value that the saga began with is a retry.
    order.respond(1);
    order.wait_for_calls(2).await;
    assert_only_retries_are_accepted(&order).await;

    order.respond(1);
    let retry = without_hanging(order.engine.execute_or_join(order.id.clone(), 0)).await;
    assert_eq!(retry.unwrap(), SagaOutcome::Completed(2));
    assert_only_retries_are_accepted(&order).await;
}

async fn assert_only_retries_are_accepted(order: &Scenario) {
    let id = || order.id.clone();
    let next_release = order.engine_with(&["charge", "send"]);
    let other_kind = order.engine_with(&["refund"]);
    assert!(!next_release.start(id(), 0).await.unwrap());

    for (engine, value, kind) in [
        (&order.engine, 1, ErrorKind::Invalid),
        (&next_release, 2, ErrorKind::Invalid),
        (&other_kind, 0, ErrorKind::Config),
    ] {
        assert_eq!(engine.start(id(), value).await.unwrap_err().kind(), kind);
        assert_eq!(engine.execute(id(), value).await.unwrap_err().kind(), kind);
        let joined = without_hanging(engine.execute_or_join(id(), value)).await;
        assert_eq!(joined.unwrap_err().kind(), kind);
    }

    let outcome = other_kind.outcome(id(), Duration::from_secs(120)).await;
    assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Config);
}

fn outage(retry: Retry) -> Result<()> {
    Err(Error::new(ErrorKind::Unavailable, "test", "begin", "no connection").with_retry(retry))
}
