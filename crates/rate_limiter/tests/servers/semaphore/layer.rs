//! The layer on a distant server: a client that has the end of a response finds its permit free.

use std::{
    collections::VecDeque,
    future::{Ready, poll_fn, ready},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Bytes;
use http::{HeaderMap, Method, Request, Response, header::CONTENT_LENGTH};
use http_body::{Body, Frame, SizeHint};
use rate_limiter::{
    Semaphore,
    tower::{GrpcStatus, PermitBody, SemaphoreLayer},
};
use testkit::{Direction, FaultProxy, Trials, block_on_threads, tests};
use tokio::time::timeout;
use tower_layer::Layer as _;
use tower_service::Service;

use super::{Fixture, KEY, Outcome, is_ready, on_single_servers, until_held};

pub(super) fn trials() -> Trials {
    on_single_servers(tests![|test, url| block_on_threads(2, test(Fixture::new(url)))?;
        every_end_of_a_response_waits_for_the_release,
        a_silent_server_holds_up_the_last_frame_only_briefly,
    ])
    .into()
}

/// A body, which knows its length and its end only if it `is_sized`.
#[derive(Debug, Default)]
struct Frames {
    frames: VecDeque<Result<Frame<Bytes>, &'static str>>,
    is_sized: bool,
}

impl Frames {
    fn rows(count: usize, is_sized: bool) -> Self {
        let frames = (0..count).map(|_| Ok(Frame::data("row".into()))).collect();
        Self { frames, is_sized }
    }

    fn then(mut self, frame: Result<Frame<Bytes>, &'static str>) -> Self {
        self.frames.push_back(frame);
        self
    }
}

impl Body for Frames {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, &'static str>>> {
        Poll::Ready(self.frames.pop_front())
    }

    fn is_end_stream(&self) -> bool {
        self.is_sized && self.frames.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        if self.is_sized {
            SizeHint::with_exact(3 * self.frames.len() as u64)
        } else {
            SizeHint::new()
        }
    }
}

type Reply = Result<Response<Frames>, &'static str>;

/// Answers each request with its body.
#[derive(Clone)]
struct Echo;

impl Service<Request<Reply>> for Echo {
    type Response = Response<Frames>;
    type Error = &'static str;
    type Future = Ready<Reply>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Reply>) -> Ready<Reply> {
        ready(request.into_body())
    }
}

/// Passes `reply` through a layer, and returns its body unless it is an error.
async fn call(semaphore: &Semaphore, method: Method, reply: Reply) -> Outcome<Option<PermitBody<Frames>>> {
    let builder = SemaphoreLayer::builder(semaphore.clone(), |_: &Request<Reply>| Some(KEY));
    let mut service = builder.on_denied(GrpcStatus).build()?.layer(Echo);

    let response = service.call(Request::builder().method(method).body(reply)?).await;
    Ok(response.ok().map(Response::into_body))
}

async fn next_frame(body: &mut PermitBody<Frames>) -> Option<Result<Frame<Bytes>, &'static str>> {
    poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await
}

async fn every_end_of_a_response_waits_for_the_release(fixture: Fixture) -> Outcome {
    let proxy = FaultProxy::start(fixture.addr()?)?;
    let (far, near) = (
        fixture.process_behind(proxy.addr(), 1).await?,
        fixture.process(1).await?,
    );
    proxy.delay(Direction::ToServer, Duration::from_millis(20));

    let stream = || Frames::rows(2, false);
    let ok = |body| Ok(Response::new(body));
    let with_status = |status| Response::builder().status(status).body(stream());
    let with_length = |length| Response::builder().header(CONTENT_LENGTH, length).body(stream());

    // Each case has the number of polls after which a server would stop.
    for (name, method, reply, polls) in [
        ("sized", Method::GET, ok(Frames::rows(2, true)), 2),
        ("streamed", Method::GET, ok(stream()), 3),
        ("declared length", Method::GET, Ok(with_length(6)?), 2),
        (
            "trailers",
            Method::POST,
            ok(stream().then(Ok(Frame::trailers(HeaderMap::new())))),
            3,
        ),
        ("failing body", Method::GET, ok(stream().then(Err("broken"))), 3),
        ("empty", Method::GET, ok(Frames::rows(0, true)), 0),
        ("declared empty", Method::GET, Ok(with_length(0)?), 0),
        ("head", Method::HEAD, ok(stream()), 0),
        ("not modified", Method::GET, Ok(with_status(304)?), 0),
        ("upgrade", Method::GET, Ok(with_status(101)?), 0),
        ("failing service", Method::GET, Err("broken"), 0),
    ] {
        let mut body = call(&far, method, reply).await?;
        for _ in 0..polls {
            assert_eq!(near.held(KEY).await?, 1, "{name}");
            next_frame(body.as_mut().ok_or(name)?).await;
        }
        assert_eq!(near.held(KEY).await?, 0, "{name}");
    }
    Ok(())
}

async fn a_silent_server_holds_up_the_last_frame_only_briefly(fixture: Fixture) -> Outcome {
    let proxy = FaultProxy::start(fixture.addr()?)?;
    let (far, near) = (
        fixture.process_behind(proxy.addr(), 1).await?,
        fixture.process(1).await?,
    );
    let reply = Ok(Response::new(Frames::rows(1, true)));
    let mut body = call(&far, Method::GET, reply).await?.ok_or("no response")?;

    proxy.delay(Direction::ToServer, super::HOUR);
    assert!(!is_ready(next_frame(&mut body)));
    assert_eq!((body.is_end_stream(), body.size_hint().exact()), (false, Some(3)));

    // The request's own timeout is longer.
    let frame = timeout(Duration::from_secs(4), next_frame(&mut body)).await?;
    assert_eq!(frame.ok_or("no frame")??.data_ref().ok_or("no data")?, "row");
    assert_eq!((body.is_end_stream(), body.size_hint().exact()), (true, Some(0)));

    proxy.delay(Direction::ToServer, Duration::ZERO);
    until_held(&near, 0).await
}
