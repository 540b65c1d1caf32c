//! When a circuit opens, for how long, and how it recovers.

use std::{assert_matches, time::Duration};

use circuit_breaker::{Cause, CircuitBreaker, Outcome, State};
use clock::ManualClock;

use crate::{SECOND, build, end};

/// Number of failures until the circuit opens.
fn failures_to_open(breaker: &CircuitBreaker<ManualClock>) -> u32 {
    (1..=1_000_000)
        .find(|_| {
            end(breaker, 1, Outcome::Failure);
            breaker.state() == State::Open
        })
        .unwrap()
}

#[test]
fn a_window_of_calls_slides_however_many_there_were() {
    for successes in [0, 1, 49, 100, 1_000_000] {
        let (breaker, _) = build(
            CircuitBreaker::builder()
                .failure_percent(50)
                .over_calls(100)
                .min_calls(100),
        );

        end(&breaker, successes, Outcome::Success);

        let expected = if successes == 0 {
            100
        } else {
            100 - successes.min(50)
        };

        assert_eq!(
            failures_to_open(&breaker),
            expected,
            "after {successes} successes"
        );
    }
}

#[test]
fn as_few_calls_as_were_asked_for_open_it() {
    let (breaker, _) = build(
        CircuitBreaker::builder()
            .failure_percent(50)
            .over_calls(100)
            .min_calls(5),
    );
    assert_eq!(failures_to_open(&breaker), 5);
}

#[test]
fn errors_among_successes_open_it_by_their_share() {
    let (breaker, _) = build(
        CircuitBreaker::builder()
            .failure_percent(80)
            .over_calls(50)
            .min_calls(50),
    );

    let mut calls = 0;
    while breaker.state() == State::Closed {
        let outcome = if calls % 5 == 0 {
            Outcome::Success
        } else {
            Outcome::Failure
        };

        end(&breaker, 1, outcome);
        calls += 1;

        assert!(
            calls <= 51,
            "80 % of the calls fail and nothing happens: {:?}",
            breaker.counts()
        );
    }
}

#[test]
fn a_window_of_time_forgets() {
    let rule = CircuitBreaker::builder()
        .failure_percent(50)
        .over_time(10 * SECOND)
        .min_calls(4);
    let (breaker, clock) = build(rule);
    end(&breaker, 3, Outcome::Failure);
    assert_eq!(breaker.counts().calls, 3);
    clock.advance(5 * SECOND);
    end(&breaker, 2, Outcome::Success);
    clock.advance(5 * SECOND);

    assert_eq!(
        (breaker.counts().calls, breaker.counts().failures),
        (2, 0),
        "the first are 10 s old"
    );

    end(&breaker, 1, Outcome::Failure);
    assert_eq!(breaker.state(), State::Closed);
    end(&breaker, 1, Outcome::Failure);
    assert_eq!(breaker.state(), State::Open, "2 of 4");
}

#[test]
fn slow_calls_open_it_even_if_they_succeed() {
    let rule = CircuitBreaker::builder()
        .slow_calls(SECOND, 60)
        .over_calls(10)
        .min_calls(10);
    let (breaker, clock) = build(rule);

    let call = |takes: Duration| {
        let permit = breaker.try_acquire().unwrap();
        clock.advance(takes);
        permit.success();
    };

    for _ in 0..5 {
        call(SECOND);
        call(SECOND + Duration::from_micros(1));
    }

    assert_eq!((breaker.state(), breaker.counts().slow), (State::Closed, 5));
    call(2 * SECOND);

    assert_eq!(
        breaker.state(),
        State::Open,
        "the oldest, which left the window, was not slow"
    );

    assert_matches!(breaker.events(0)[0].cause, Cause::SlowCalls(counts) if counts.slow_percent() == 60);
}

#[test]
fn rules_add_up() {
    let rule = || {
        let rates = CircuitBreaker::builder()
            .failure_percent(10)
            .slow_calls(SECOND, 10)
            .min_calls(20);
        rates.consecutive_failures(3)
    };

    let (breaker, _) = build(rule());
    assert_eq!(failures_to_open(&breaker), 3);
    assert_eq!(breaker.events(0)[0].cause, Cause::ConsecutiveFailures(3));

    let (breaker, _) = build(rule());
    end(&breaker, 18, Outcome::Success);
    assert_eq!(failures_to_open(&breaker), 2);
    assert_matches!(breaker.events(0)[0].cause, Cause::FailureRate(counts) if counts.calls == 20);
}

/// The open intervals after several failed probes.
fn intervals(breaker: &CircuitBreaker<ManualClock>, clock: &ManualClock, times: u32) -> Vec<Duration> {
    end(breaker, 1, Outcome::Failure);

    (0..times)
        .map(|_| {
            let remaining = breaker.try_acquire().unwrap_err().retry_after;
            clock.advance(remaining);
            end(breaker, 1, Outcome::Failure);
            remaining
        })
        .collect()
}

#[test]
fn the_interval_grows_while_probes_fail_and_after_a_relapse() {
    let rule = CircuitBreaker::builder()
        .consecutive_failures(1)
        .open_for(SECOND)
        .open_at_most(5 * SECOND);
    let (breaker, clock) = build(rule);

    assert_eq!(
        intervals(&breaker, &clock, 4),
        [1, 2, 4, 5].map(|seconds| seconds * SECOND)
    );

    let recover = || {
        clock.advance(breaker.try_acquire().unwrap_err().retry_after);
        end(&breaker, 1, Outcome::Success);
    };

    recover();
    clock.advance(4 * SECOND);

    assert_eq!(
        intervals(&breaker, &clock, 1),
        [5 * SECOND],
        "closed for less than it had been open"
    );

    recover();
    clock.advance(5 * SECOND);
    assert_eq!(intervals(&breaker, &clock, 1), [SECOND], "it had recovered");
}

#[test]
fn jitter_only_shortens_and_differs() {
    let rule = CircuitBreaker::builder()
        .consecutive_failures(1)
        .open_for(100 * SECOND)
        .jitter_percent(20);
    let (breaker, clock) = build(rule);
    let intervals = intervals(&breaker, &clock, 50);

    assert!(
        intervals
            .iter()
            .all(|interval| (80 * SECOND..=100 * SECOND).contains(interval))
    );

    let spread = *intervals.iter().max().unwrap() - *intervals.iter().min().unwrap();
    assert!(spread > 10 * SECOND, "{spread:?}");
}

#[test]
fn several_probes_have_to_succeed() {
    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1).probes(3));
    end(&breaker, 1, Outcome::Failure);
    clock.advance(30 * SECOND);

    let mut probes: Vec<_> = (0..3).map(|_| breaker.try_acquire().unwrap()).collect();
    assert!(breaker.try_acquire().is_err());
    probes.pop().unwrap().success();
    assert!(
        breaker.try_acquire().is_err(),
        "one has succeeded, two are under way: no fourth is needed"
    );
    probes.pop().unwrap().record(Outcome::Ignored);
    probes.push(breaker.try_acquire().unwrap());
    probes.into_iter().for_each(circuit_breaker::Permit::success);
    assert_eq!(breaker.state(), State::Closed);
}

#[test]
fn after_closing_ever_more_calls_go_through() {
    let rule = CircuitBreaker::builder()
        .consecutive_failures(1)
        .open_for(SECOND)
        .ramp_up(10 * SECOND);
    let (breaker, clock) = build(rule);
    end(&breaker, 1, Outcome::Failure);
    clock.advance(SECOND);
    assert_eq!(end(&breaker, 1, Outcome::Success), 1);

    let mut shares = Vec::new();
    for _ in 0..11 {
        shares.push(end(&breaker, 1_000, Outcome::Success));
        clock.advance(SECOND);
    }

    for (second, share) in (0..).zip(&shares) {
        let expected: u32 = (100 + 90 * second).min(1_000);
        assert!(share.abs_diff(expected) <= 1, "after {second} s: {shares:?}");
    }
    assert_eq!(breaker.events(0).last().unwrap().cause, Cause::RampedUp);
}

#[test]
fn a_clock_that_is_set_back_delays_no_call() {
    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1).open_for(SECOND));
    clock.advance(3_600 * SECOND);
    end(&breaker, 1, Outcome::Failure);
    clock.set(clock::Time::ZERO);
    assert_eq!(breaker.try_acquire().unwrap_err().retry_after, SECOND);
    clock.advance(SECOND);
    assert_eq!(end(&breaker, 1, Outcome::Success), 1);
}
