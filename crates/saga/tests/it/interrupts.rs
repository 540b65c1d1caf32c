//! A call that can never succeed ends when an operator interrupts it.

use std::time::Duration;

use saga::{
    Backoff, Call, Engine, ErrorKind, Forward, HandlerError, HandlerResult, Operator, Saga, Step, TokioClock,
    branch, parallel,
};
use tokio::time::timeout;

use crate::server::{Point, Server};

const LEASE: Duration = Duration::from_secs(10);

type Order = [u32; 2];

#[tokio::test(start_paused = true)]
async fn an_endless_refund_can_be_interrupted_and_resolved() {
    let (engine, operator) = interrupted(hopeless_refund(Backoff::forever())).await;
    operator.resolve(&"a".into(), "charge", "by hand").await.unwrap();
    assert_eq!(engine.recover().await.unwrap().undone, 1);
}

#[tokio::test(start_paused = true)]
async fn an_endless_pivot_can_be_interrupted_and_refused() {
    let charge = Forward::new("charge", fail).retry(Backoff::forever());
    let (engine, operator) = interrupted(Saga::new([seat()]).pivot([charge])).await;
    operator.refuse(&"a".into(), "charge", "declined").await.unwrap();
    assert_eq!(engine.recover().await.unwrap().undone, 1);
}

#[tokio::test(start_paused = true)]
async fn an_interrupt_finishes_a_saga_that_has_nothing_left_to_call() {
    // The saga has turned back, and only waits for a step that has no compensation.
    let quote = Step::new("quote", fail).retry(Backoff::forever());
    let saga = Saga::new([parallel([
        branch(|order: &mut Order| &mut order[0], [quote]),
        branch(|order: &mut Order| &mut order[1], [Step::new("check", refuse)]),
    ])]);

    let (engine, _) = interrupted(saga).await;
    assert_eq!(engine.status("a").await.unwrap().unwrap().outcome(), "undone");
}

/// Runs the saga `a` for a minute, interrupts it, and checks that its engine stops within a lease.
async fn interrupted(saga: Saga<Order>) -> (Engine<Order, (), Server>, Operator<Server>) {
    let clock = TokioClock::new();
    let log = Server::default();
    let operator = Operator::new(log.clone()).clock(clock);
    let engine = Engine::builder(saga, (), log.clone())
        .clock(clock)
        .manual_recovery()
        .build()
        .unwrap();

    let owner = engine.clone();
    let mut run = tokio::spawn(async move { owner.execute("a", [0; 2]).await });
    timeout(6 * LEASE, &mut run).await.unwrap_err();

    // The first claim is so slow that the owner renews its lease meanwhile.
    let client = engine.clone();
    log.once(Point::BeforeClaim, async move {
        client.outcome("a", LEASE).await.unwrap_err();
        Ok(())
    });
    operator.interrupt(&"a".into(), "hopeless").await.unwrap();

    let error = timeout(LEASE, run).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert!(error.to_string().contains("interrupted"), "{error}");
    (engine, operator)
}

fn hopeless_refund(backoff: Backoff) -> Saga<Order> {
    Saga::new([seat(), Step::new("charge", fail).undo(refuse).retry_undo(backoff)])
}

fn seat() -> Step<Order> {
    Step::new("seat", succeed).undo(succeed)
}

async fn succeed(_: &mut Order, _: &Call) -> HandlerResult {
    Ok(())
}

async fn fail(_: &mut Order, _: &Call) -> HandlerResult {
    Err(HandlerError::transient("503"))
}

async fn refuse(_: &mut Order, _: &Call) -> HandlerResult {
    Err(HandlerError::permanent("404"))
}
