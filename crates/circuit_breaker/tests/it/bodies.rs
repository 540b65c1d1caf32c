//! In the HTTP layers, the body of a response decides the outcome of its call.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
    time::Duration,
};

use axum::body::Bytes;
use circuit_breaker::{
    Builder, CircuitBreaker, ManualClock, Outcome, State,
    tower::{AndBody, ByStatus, CircuitBreakerLayer, ResponseBody},
};
use http::{Response, StatusCode};
use http_body::{Body, Frame};
use tower_layer::Layer;
use tower_service::Service;

use crate::{SECOND, build, end};

type Breaker = CircuitBreaker<ManualClock>;

/// A body, by what its next poll returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Script {
    #[default]
    Empty,
    Ends,
    Breaks,
    Endless,
}

impl Body for Script {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(match *self {
            Self::Empty | Self::Ends => None,
            Self::Breaks => Some(Err("reset")),
            Self::Endless => Some(Ok(Frame::data(Bytes::from("more")))),
        })
    }

    fn is_end_stream(&self) -> bool {
        *self == Self::Empty
    }
}

/// Responds with its request.
struct Echo;

impl Service<Response<Script>> for Echo {
    type Response = Response<Script>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, response: Response<Script>) -> Self::Future {
        ready(Ok(response))
    }
}

/// Returns the body of the response, which has to be ready.
fn body_of<E>(call: impl Future<Output = Result<Response<ResponseBody<Script>>, E>>) -> ResponseBody<Script> {
    match pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(response)) => response.into_body(),
        _ => panic!("there is no response"),
    }
}

fn get(breaker: &Breaker, script: Script) -> ResponseBody<Script> {
    let mut client = CircuitBreakerLayer::new(breaker.clone())
        .classify_with(ByStatus)
        .layer(Echo);
    body_of(client.call(Response::new(script)))
}

fn read(body: &mut ResponseBody<Script>) {
    let _ = Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()));
}

fn successes_and_failures(breaker: &Breaker) -> (u64, u64) {
    (breaker.stats().successes, breaker.stats().failures)
}

/// A circuit that has opened after two failures, and whose next call is a probe.
fn due(builder: Builder) -> (Breaker, ManualClock) {
    let (breaker, clock) = build(builder.consecutive_failures(2));
    end(&breaker, 2, Outcome::Failure);
    clock.advance(30 * SECOND);
    (breaker, clock)
}

#[test]
fn a_body_that_breaks_off_is_a_failure_in_each_http_layer() {
    let (breaker, _) = build(CircuitBreaker::builder().consecutive_failures(4));
    let client = || CircuitBreakerLayer::new(breaker.clone());
    let server = || CircuitBreakerLayer::http(breaker.clone());
    let lenient = |_: Result<&Response<Script>, &Infallible>| Outcome::Success;
    let broken = || Response::new(Script::Breaks);

    for mut body in [
        get(&breaker, Script::Breaks),
        body_of(
            client()
                .classify_with(AndBody(lenient))
                .layer(Echo)
                .call(broken()),
        ),
        body_of(server().layer(Echo).call(broken())),
        body_of(server().classify_with(lenient).layer(Echo).call(broken())),
    ] {
        read(&mut body);
        read(&mut body);
    }

    assert_eq!(successes_and_failures(&breaker), (0, 4));
    assert_eq!(breaker.state(), State::Open);
}

#[test]
fn a_body_that_is_empty_or_ends_or_is_dropped_is_a_success() {
    let (breaker, _) = build(CircuitBreaker::builder());
    let _empty = get(&breaker, Script::Empty);
    assert_eq!(successes_and_failures(&breaker), (1, 0));

    let mut whole = get(&breaker, Script::Ends);
    read(&mut whole);
    assert_eq!(successes_and_failures(&breaker), (2, 0));

    drop((whole, get(&breaker, Script::Breaks)));
    assert_eq!(successes_and_failures(&breaker), (3, 0));
}

#[test]
fn a_failing_status_counts_at_once_and_only_once() {
    let (breaker, _) = build(CircuitBreaker::builder());
    let mut response = Response::new(Script::Breaks);
    *response.status_mut() = StatusCode::BAD_GATEWAY;

    let mut body = body_of(
        CircuitBreakerLayer::http(breaker.clone())
            .layer(Echo)
            .call(response),
    );
    assert_eq!(successes_and_failures(&breaker), (0, 1));
    read(&mut body);
    assert_eq!(successes_and_failures(&breaker), (0, 1));
}

/// A circuit with each kind of rule.
fn each_rule() -> [Breaker; 3] {
    let half = || CircuitBreaker::builder().failure_percent(50);
    [CircuitBreaker::builder(), half(), half().over_time(10 * SECOND)].map(|rule| build(rule).0)
}

#[test]
fn bodies_that_have_not_ended_are_weighed_once_against_failures() {
    for breaker in each_rule() {
        let mut streams = Vec::new();
        for _ in 0..20 {
            streams.extend([(); 3].map(|()| get(&breaker, Script::Endless)));
            end(&breaker, 1, Outcome::Failure);
        }
        assert_eq!((breaker.state(), breaker.counts().calls), (State::Closed, 80));

        drop(streams);
        assert_eq!(breaker.counts().calls, 80);
        assert_eq!(successes_and_failures(&breaker), (60, 20));
    }
}

#[test]
fn bodies_that_have_not_ended_hide_no_outage() {
    for breaker in each_rule() {
        let _before_reset: Vec<_> = (0..100).map(|_| get(&breaker, Script::Endless)).collect();
        breaker.reset();
        let _streams = [(); 5].map(|()| get(&breaker, Script::Endless));

        end(&breaker, 5, Outcome::Failure);
        assert_eq!(breaker.state(), State::Open);
    }
}

#[test]
fn bodies_that_overlap_and_all_break_off_open_the_circuit() {
    for breaker in each_rule() {
        let mut last = get(&breaker, Script::Breaks);
        for _ in 0..10 {
            let Ok(()) = breaker.check() else { break };
            let next = get(&breaker, Script::Breaks);
            read(&mut last);
            last = next;
        }
        assert_eq!(breaker.state(), State::Open);
    }
}

#[test]
fn a_call_is_slow_if_its_headers_are_but_not_if_its_body_is() {
    let (breaker, clock) = build(CircuitBreaker::builder().slow_calls(SECOND, 100));
    let mut download = get(&breaker, Script::Ends);
    clock.advance(60 * SECOND);
    read(&mut download);
    assert_eq!(breaker.stats().slow, 0);

    let mut server = CircuitBreakerLayer::http(breaker.clone()).layer(Echo);
    let call = server.call(Response::new(Script::Endless));
    clock.advance(2 * SECOND);
    let _endless = body_of(call);
    assert_eq!(breaker.stats().slow, 1);
}

#[test]
fn the_body_of_a_probe_decides() {
    for (script, state) in [(Script::Ends, State::Closed), (Script::Breaks, State::Open)] {
        let (breaker, _) = due(CircuitBreaker::builder());
        let mut body = get(&breaker, script);
        assert_eq!(breaker.state(), State::HalfOpen);

        read(&mut body);
        assert_eq!(breaker.state(), state);
    }
}

#[test]
fn an_endless_probe_passes_after_a_second_or_within_its_lease_even_if_it_is_not_read() {
    for (lease, passes_after) in [(30 * SECOND, SECOND), (SECOND, SECOND / 2)] {
        let (breaker, clock) = due(CircuitBreaker::builder().probe_lease(lease));
        let _endless = get(&breaker, Script::Endless);

        clock.advance(passes_after - Duration::from_millis(1));
        assert!(breaker.try_acquire().is_err());
        clock.advance(Duration::from_millis(1));
        assert!(breaker.check().is_ok());
        assert!(!breaker.try_acquire().unwrap().is_probe());
    }
}

#[test]
fn an_error_after_a_probe_has_passed_is_an_ordinary_failure() {
    let (breaker, clock) = due(CircuitBreaker::builder());
    let mut body = get(&breaker, Script::Breaks);
    clock.advance(SECOND);

    read(&mut body);
    assert_eq!((breaker.state(), breaker.counts().failures), (State::Closed, 1));
    assert_eq!(successes_and_failures(&breaker), (0, 3));
}

#[test]
fn an_error_of_a_probe_from_before_a_reset_is_ignored() {
    let (breaker, _) = due(CircuitBreaker::builder());
    let mut body = get(&breaker, Script::Breaks);
    breaker.reset();

    read(&mut body);
    assert_eq!((breaker.counts().failures, breaker.stats().late), (0, 1));
}

#[test]
fn one_of_two_probes_passes_only_once_and_can_still_fail() {
    for (script, state) in [(Script::Ends, State::HalfOpen), (Script::Breaks, State::Open)] {
        let (breaker, clock) = due(CircuitBreaker::builder().probes(2));
        let mut body = get(&breaker, script);
        clock.advance(SECOND);

        read(&mut body);
        assert_eq!(breaker.state(), state);
    }
}

#[cfg(feature = "fleet")]
#[tokio::test(start_paused = true)]
async fn an_endless_probe_closes_the_circuit_of_a_fleet_without_a_further_call() {
    use circuit_breaker::{FleetMember, FleetRules, Memory, backend::SyncRequest};

    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1));
    let store = Memory::with_clock(clock.clone());
    let rules = FleetRules::new(1, 30 * SECOND);
    let _member = FleetMember::join(&breaker, store.clone(), "shop", rules);
    end(&breaker, 1, Outcome::Failure);

    let step = SECOND / 10;
    let mut steps = tokio::time::interval(step);
    let mut probe = None;
    for _ in 0..400 {
        steps.tick().await;
        clock.advance(step);
        if probe.is_none() && breaker.check().is_ok() && breaker.state() == State::HalfOpen {
            probe = Some(get(&breaker, Script::Endless));
        }
    }

    let shared = store.sync_now("shop", &rules, 1, SyncRequest::Read).unwrap();
    assert_eq!((shared.state, probe.is_some()), (State::Closed, true));
}
