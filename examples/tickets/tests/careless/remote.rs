//! A remote service behind a circuit breaker, and the ways in which people call one.

use std::{
    collections::BTreeSet,
    error::Error,
    fmt,
    future::poll_fn,
    io,
    ops::Range,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use circuit_breaker::{
    CallError, CircuitBreaker,
    tower::{Budget, ByResult, RetryLayer},
};
use parking_lot::Mutex;
use saga::{HandlerResult, TokioClock};
use tokio::time::{Instant, sleep};
use tower_layer::Layer;
use tower_service::Service;

use crate::SECOND;

type Response = Result<(), CallError<io::Error>>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    OneRequest,
    TwoInARow,
    TwoAtOnce,
    RetryLoop,
    RetryLayer,
    Boxed,
    Transparent,
}

#[derive(Clone, Copy)]
pub(crate) enum Request {
    Add(u64),
    Remove(u64),
    Read,
}

/// During its outage, requests take effect and then time out.
#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) orders: Arc<Mutex<BTreeSet<u64>>>,
    breaker: CircuitBreaker<TokioClock>,
    latency: Duration,
    outage: Range<Instant>,
}

/// An error that behaves like one with `#[error(transparent)]`.
#[derive(Debug)]
struct Transparent(CallError<io::Error>);

impl Shape {
    pub(crate) const ALL: [Self; 7] = [
        Self::OneRequest,
        Self::TwoInARow,
        Self::TwoAtOnce,
        Self::RetryLoop,
        Self::RetryLayer,
        Self::Boxed,
        Self::Transparent,
    ];
}

impl Remote {
    pub(crate) fn new(latency: Duration, outage: Range<Instant>) -> Self {
        let breaker = CircuitBreaker::builder()
            .consecutive_failures(5)
            .open_for(30 * SECOND)
            .open_at_most(30 * SECOND);
        Self {
            orders: Arc::default(),
            breaker: breaker.build_with(TokioClock::new()).unwrap(),
            latency,
            outage,
        }
    }

    /// Makes the request as a handler of this shape would, with a plain `?`.
    pub(crate) async fn handle(&self, shape: Shape, request: Request) -> HandlerResult {
        match shape {
            Shape::OneRequest => self.send(request).await?,
            Shape::TwoInARow => {
                self.send(request).await?;
                self.send(Request::Read).await?;
            }
            Shape::TwoAtOnce => {
                let (first, second) = tokio::join!(self.send(request), self.send(Request::Read));
                first.and(second)?;
            }
            Shape::RetryLoop => self.send_with_retries(request).await?,
            Shape::RetryLayer => {
                let layer = RetryLayer::new(Budget::default()).classify_with(ByResult);
                let mut service = layer.layer(self.clone());
                poll_fn(|context| service.poll_ready(context)).await?;
                service.call(request).await?;
            }
            Shape::Boxed => self.send_with_retries(request).await.map_err(Box::new)?,
            Shape::Transparent => self.send_with_retries(request).await.map_err(Transparent)?,
        }
        Ok(())
    }

    async fn send_with_retries(&self, request: Request) -> Response {
        for _ in 0..2 {
            match self.send(request).await {
                Err(CallError::Failed(_)) => sleep(SECOND / 10).await,
                response => return response,
            }
        }
        self.send(request).await
    }

    async fn send(&self, request: Request) -> Response {
        self.breaker.call_async(async || self.serve(request).await).await
    }

    async fn serve(&self, request: Request) -> io::Result<()> {
        match request {
            Request::Add(order) => _ = self.orders.lock().insert(order),
            Request::Remove(order) => _ = self.orders.lock().remove(&order),
            Request::Read => {}
        }

        if self.outage.contains(&Instant::now()) {
            sleep(2 * SECOND).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        sleep(self.latency).await;
        Ok(())
    }
}

impl Service<Request> for Remote {
    type Response = ();
    type Error = CallError<io::Error>;
    type Future = Pin<Box<dyn Future<Output = Response> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Response> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let remote = self.clone();
        Box::pin(async move { remote.send(request).await })
    }
}

impl fmt::Display for Transparent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Error for Transparent {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source()
    }
}
