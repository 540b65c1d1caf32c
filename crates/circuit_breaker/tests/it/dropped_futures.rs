//! A future that is dropped counts by its age: a timeout is a failure, and a caller that leaves is not.

use std::{
    assert_matches,
    future::{pending, poll_fn},
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use circuit_breaker::{Builder, CircuitBreaker, Clock, Dropped, ManualClock, Outcome, State, Time};
use tokio::{task::yield_now, try_join};

use crate::{SECOND, build, end};

type Breaker = CircuitBreaker<ManualClock>;

const MILLISECOND: Duration = Duration::from_millis(1);
const LATENCY: Duration = Duration::from_millis(200);

/// Makes a call that returns `result` after `duration`.
pub(crate) fn complete_after(
    breaker: &Breaker,
    clock: &ManualClock,
    duration: Duration,
    result: Result<(), ()>,
) {
    let mut polls = [Poll::Pending, Poll::Ready(result)].into_iter();
    let mut call = pin!(breaker.call_async(|| poll_fn(move |_| polls.next().unwrap())));
    let mut context = Context::from_waker(Waker::noop());

    assert!(call.as_mut().poll(&mut context).is_pending());
    clock.advance(duration);
    assert!(call.poll(&mut context).is_ready());
}

/// Makes a call that hangs, and drops it at this age.
fn drop_after(breaker: &Breaker, clock: &ManualClock, age: Duration) {
    let mut call = pin!(breaker.call_async(pending::<Result<(), ()>>));
    assert!(
        call.as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    clock.advance(age);
}

fn opens_at_once() -> Builder {
    CircuitBreaker::builder().consecutive_failures(1)
}

#[test]
fn a_drop_is_a_failure_unless_it_comes_sooner_than_calls_complete() {
    let instant = Duration::from_micros(100);
    for (latency, age, state) in [
        (LATENCY, Duration::ZERO, State::Closed),
        (LATENCY, 150 * MILLISECOND, State::Closed),
        (LATENCY, SECOND, State::Open),
        // The last call has completed just after its timeout was due.
        (LATENCY + 5 * MILLISECOND, LATENCY, State::Open),
        (instant, 2 * instant, State::Closed),
        (instant, 2 * MILLISECOND, State::Open),
    ] {
        let (breaker, clock) = build(opens_at_once());
        complete_after(&breaker, &clock, latency, Ok(()));
        drop_after(&breaker, &clock, age);
        assert_eq!(breaker.state(), state, "{age:?} of {latency:?}");
    }
}

#[test]
fn every_drop_is_a_failure_until_a_call_has_completed() {
    let (breaker, clock) = build(opens_at_once());
    drop_after(&breaker, &clock, Duration::ZERO);
    assert_eq!(breaker.state(), State::Open);
}

#[test]
fn a_long_call_is_forgotten_after_successes_but_not_after_quick_failures() {
    for (result, failures, ignored) in [(Ok(()), 1, 0), (Err(()), 100, 1)] {
        let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1_000));
        complete_after(&breaker, &clock, 20 * SECOND, Ok(()));
        for _ in 0..100 {
            complete_after(&breaker, &clock, LATENCY, result);
        }

        drop_after(&breaker, &clock, SECOND);
        let stats = breaker.stats();
        assert_eq!((stats.failures, stats.ignored), (failures, ignored));
    }
}

/// Drops up to 1,000 hanging calls at this age, and returns how many it takes to open the circuit.
fn drops_until_open(breaker: &Breaker, clock: &ManualClock, age: Duration) -> Option<u32> {
    (1..=1_000).find(|_| {
        drop_after(breaker, clock, age);
        breaker.state() == State::Open
    })
}

/// Returns a circuit whose calls take `LATENCY`, but whose process has stalled for a minute during the last ones.
fn after_stall(calls_in_flight: usize) -> (Breaker, ManualClock) {
    let (breaker, clock) = build(opens_at_once());
    complete_after(&breaker, &clock, LATENCY, Ok(()));

    let mut context = Context::from_waker(Waker::noop());
    let mut calls = Vec::new();
    for _ in 0..calls_in_flight {
        let mut polls = [Poll::Pending, Poll::Ready(Ok::<_, ()>(()))].into_iter();
        let mut call = Box::pin(breaker.call_async(|| poll_fn(move |_| polls.next().unwrap())));
        assert!(call.as_mut().poll(&mut context).is_pending());
        calls.push(call);
    }

    clock.advance(60 * SECOND);
    for mut call in calls {
        assert!(call.as_mut().poll(&mut context).is_ready());
    }
    (breaker, clock)
}

#[test]
fn timeouts_open_the_circuit_after_a_stall_but_clients_that_leave_do_not() {
    for calls_in_flight in [1, 200] {
        let (breaker, clock) = after_stall(calls_in_flight);
        assert_eq!(drops_until_open(&breaker, &clock, LATENCY / 2), None);

        let drops = drops_until_open(&breaker, &clock, SECOND);
        assert_matches!(drops, Some(2..=70), "{calls_in_flight}: {drops:?}");
    }
}

#[test]
fn clients_that_leave_open_no_circuit_after_its_calls_have_become_slower() {
    let (breaker, clock) = build(opens_at_once());
    complete_after(&breaker, &clock, LATENCY, Ok(()));
    for _ in 0..40 {
        complete_after(&breaker, &clock, 10 * SECOND, Ok(()));
    }

    assert_eq!(drops_until_open(&breaker, &clock, 5 * SECOND), None);
}

#[test]
fn many_clients_that_leave_slow_calls_at_once_open_no_circuit_while_quick_calls_succeed() {
    let (breaker, clock) = build(opens_at_once());
    complete_after(&breaker, &clock, LATENCY, Ok(()));
    complete_after(&breaker, &clock, 10 * SECOND, Ok(()));

    let mut context = Context::from_waker(Waker::noop());
    let mut slow_calls = Vec::new();
    for _ in 0..200 {
        let mut call = Box::pin(breaker.call_async(pending::<Result<(), ()>>));
        assert!(call.as_mut().poll(&mut context).is_pending());
        slow_calls.push(call);
    }
    for _ in 0..5 {
        complete_after(&breaker, &clock, LATENCY, Ok(()));
    }

    drop(slow_calls);
    assert_eq!((breaker.state(), breaker.stats().ignored), (State::Closed, 200));
}

#[test]
fn a_late_failure_excuses_no_timeout() {
    for successes in [0, 1] {
        let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(2));
        for _ in 0..successes {
            complete_after(&breaker, &clock, LATENCY, Ok(()));
        }
        complete_after(&breaker, &clock, 120 * SECOND, Err(()));

        assert_eq!(drops_until_open(&breaker, &clock, SECOND), Some(1));
    }
}

#[test]
fn a_setting_or_a_permit_disregards_the_age() {
    for (dropped, age, state) in [
        (Dropped::Failure, Duration::ZERO, State::Open),
        (Dropped::Ignored, SECOND, State::Closed),
    ] {
        let (breaker, clock) = build(opens_at_once().on_drop(dropped));
        complete_after(&breaker, &clock, LATENCY, Ok(()));
        drop_after(&breaker, &clock, age);
        assert_eq!(breaker.state(), state);
    }

    let (breaker, clock) = build(opens_at_once());
    complete_after(&breaker, &clock, LATENCY, Ok(()));
    drop(breaker.try_acquire().unwrap());
    assert_eq!(breaker.state(), State::Open);
}

#[tokio::test]
async fn joined_calls_close_the_circuit_and_the_next_outage_has_one_probe_again() {
    for rule in [opens_at_once(), opens_at_once().on_drop(Dropped::Ignored)] {
        let (breaker, clock) = build(rule);
        end(&breaker, 1, Outcome::Failure);
        clock.advance(30 * SECOND);

        let call = || {
            breaker.call_async(async || {
                yield_now().await;
                Ok::<_, ()>(())
            })
        };
        for _ in 0..2 {
            try_join!(call(), call(), call()).unwrap_err();
        }
        try_join!(call(), call(), call()).unwrap();
        assert_eq!(breaker.state(), State::Closed);

        end(&breaker, 1, Outcome::Failure);
        clock.advance(30 * SECOND);
        let _probe = breaker.try_acquire().unwrap();
        assert!(breaker.try_acquire().is_err());
    }
}

#[test]
fn a_probe_that_times_out_opens_the_circuit_again() {
    let (breaker, clock) = build(opens_at_once());
    end(&breaker, 1, Outcome::Failure);
    clock.advance(30 * SECOND);

    drop_after(&breaker, &clock, SECOND);
    assert_eq!(breaker.state(), State::Open);
}

#[tokio::test]
async fn a_call_that_is_ready_at_once_reads_no_clock() {
    #[derive(Debug)]
    struct Unread;

    impl Clock for Unread {
        fn now(&self) -> Time {
            panic!("the clock was read")
        }
    }

    let breaker = CircuitBreaker::builder().build_with(Unread).unwrap();
    breaker.call_async(async || Ok::<_, ()>(())).await.unwrap();
}
