//! The futures of the HTTP layer wake the task that polled them last.

#[path = "../../../backends/tests/shared/tasks.rs"]
mod tasks;

use std::{
    convert::Infallible,
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{Request, Response};
use parking_lot::Mutex;
use rate_limiter::{
    Algorithm, Limit, Memory, RateLimiter, TokioClock, backend::BoxFuture, tower::RateLimitLayer,
};
use tasks::{assert_wakes_after_move, pass};
use tower_layer::Layer;
use tower_service::Service;

use crate::tower::{request, user};

const SECOND: Duration = Duration::from_secs(1);

/// A service that is ready after a second, and takes a second for each response.
#[derive(Clone)]
struct Slow(Arc<Mutex<BoxFuture<'static, ()>>>);

impl Service<Request<()>> for Slow {
    type Response = Response<String>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<String>, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.lock().as_mut().poll(context).map(Ok)
    }

    fn call(&mut self, _: Request<()>) -> Self::Future {
        Box::pin(async {
            pass(SECOND).await;
            Ok(Response::default())
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_is_woken_after_it_has_moved_to_another_task() {
    let limit = Limit::new(Algorithm::LeakyBucketQueue, "6/min burst 3".parse().unwrap()).unwrap();
    let store = Memory::builder()
        .clock(TokioClock::new())
        .build::<String, Limit>()
        .unwrap();
    let layer = RateLimitLayer::builder(RateLimiter::new(store, limit), user)
        .build()
        .unwrap();
    let mut service = layer.layer(Slow(Arc::new(Mutex::new(Box::pin(pass(SECOND))))));

    let ready = poll_fn(|context| service.poll_ready(context));
    assert_wakes_after_move(pin!(ready), pass(SECOND)).await;

    let mut at_once = pin!(service.call(request("ann")));
    let mut delayed = pin!(service.call(request("ann")));
    assert_wakes_after_move(at_once.as_mut(), pass(SECOND)).await;
    assert_eq!(at_once.await.unwrap().status(), 200);

    // It waits for its turn, and then for the response.
    assert_wakes_after_move(delayed.as_mut(), pass(10 * SECOND)).await;
    assert_wakes_after_move(delayed.as_mut(), pass(SECOND)).await;
    assert_eq!(delayed.await.unwrap().status(), 200);
}
