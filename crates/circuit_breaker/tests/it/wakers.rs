//! The futures of the tower layers wake the task that polled them last.

#[path = "../../../backends/tests/shared/tasks.rs"]
mod tasks;

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use circuit_breaker::{
    CallError, CircuitBreaker, Outcome,
    tower::{Budget, CircuitBreakerLayer, RetryLayer},
};
use tasks::{assert_wakes_after_move, pass};
use tower_layer::Layer;
use tower_service::Service;

use crate::{SECOND, build, end};

type Boxed<T> = Pin<Box<dyn Future<Output = T>>>;

/// A service that takes a second to become ready, and another one to fail.
#[derive(Default)]
struct Slow(Option<Boxed<()>>);

impl Clone for Slow {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Service<()> for Slow {
    type Response = ();
    type Error = &'static str;
    type Future = Boxed<Result<(), &'static str>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        let delay = self.0.get_or_insert_with(|| Box::pin(pass(SECOND)));
        ready!(delay.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, (): ()) -> Self::Future {
        Box::pin(async {
            pass(SECOND).await;
            Err("refused")
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_has_moved_to_another_task_is_woken_when_the_circuit_opens() {
    let (breaker, _) = build(CircuitBreaker::builder().consecutive_failures(1));
    let mut service = CircuitBreakerLayer::new(breaker.clone()).layer(Slow::default());

    let ready = poll_fn(|context| service.poll_ready(context));
    assert_wakes_after_move(pin!(ready), async { end(&breaker, 1, Outcome::Failure) }).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_may_move_to_another_task_at_each_stage_of_a_retry() {
    let (breaker, _) = build(CircuitBreaker::builder().consecutive_failures(10));
    let retry = RetryLayer::new(Budget::default())
        .attempts(2)
        .backoff(SECOND, SECOND);
    let mut service = retry.layer(CircuitBreakerLayer::new(breaker).layer(Slow::default()));

    let mut call = pin!(async {
        poll_fn(|context| service.poll_ready(context)).await?;
        service.call(()).await
    });

    for _stage in ["readiness", "call", "pause", "readiness", "call"] {
        assert_wakes_after_move(call.as_mut(), pass(SECOND)).await;
    }
    assert_eq!(call.await, Err(CallError::Failed("refused")));
}
