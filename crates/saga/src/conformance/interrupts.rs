//! `Operator::interrupt` parks a saga whose owner is alive, unless the saga finishes first.
//!
//! These are conformance cases. In a `Scenario`, no step returns until the case allows it. An interrupt reads
//! the saga and then claims it, so a hook before the claim lets the owner win the race.

use super::{
    Case, Fixture,
    scenario::{Point, Scenario},
};
use crate::{ErrorKind, ListFilter, StepState};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        an_interrupt_just_before_the_end_parks_the_saga,
        an_interrupt_just_after_the_end_changes_nothing,
    ]
}

async fn an_interrupt_just_before_the_end_parks_the_saga(fixture: Fixture) {
    let order = Scenario::new(fixture);
    assert!(order.start().await.unwrap());

    // The owner moves on to its last step during the interrupt.
    let owner = order.clone();
    order.once(Point::BeforeClaim, async move {
        owner.respond(1);
        owner.wait_for_calls(2).await;
        Ok(())
    });
    order.operator.interrupt(&order.id, "it hangs").await.unwrap();

    // That step returns too late. Neither the owner nor recovery finishes the saga.
    order.respond(1);
    order.engine.close().await.unwrap();
    assert_eq!(order.recover().await, 0);

    let history = order.history().await.unwrap();
    assert_eq!(history.steps[1], ("ship".to_owned(), StepState::Parked));
    assert_eq!(history.entries.last().unwrap().reason, "it hangs");
    let parked = order.operator.list(ListFilter::Parked, None, 10).await.unwrap();
    assert_eq!(parked, [history.head]);

    let error = order.operator.interrupt(&order.id, "again").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);

    order.operator.retry(&order.id).await.unwrap();
    assert_eq!(order.recover().await, 1);
}

async fn an_interrupt_just_after_the_end_changes_nothing(fixture: Fixture) {
    let order = Scenario::new(fixture);
    assert!(order.start().await.unwrap());

    let owner = order.clone();
    order.once(Point::BeforeClaim, async move {
        owner.assert_completes().await;
        Ok(())
    });
    let error = order.operator.interrupt(&order.id, "it hangs").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");

    let history = order.history().await.unwrap();
    assert_eq!((history.outcome(), history.head.epoch), ("completed", 1));
}
