//! Modes that are set manually, and the events and counters of a circuit.

use circuit_breaker::{Cause, CircuitBreaker, Mode, Outcome, State};

use crate::{SECOND, build, end};

#[test]
fn a_circuit_can_be_held_open_and_given_back() {
    let (breaker, clock) = build(CircuitBreaker::builder());
    let before = breaker.try_acquire().unwrap();
    breaker.set_mode(Mode::ForcedOpen);
    clock.advance(1_000_000 * SECOND);
    assert_eq!(
        (end(&breaker, 100, Outcome::Success), breaker.state()),
        (0, State::Open)
    );
    before.success();
    breaker.reset();
    assert_eq!(breaker.state(), State::Open, "a reset is no change of mode");
    breaker.set_mode(Mode::Automatic);
    assert_eq!(
        (end(&breaker, 100, Outcome::Success), breaker.state()),
        (100, State::Closed)
    );
    assert_eq!(breaker.events(0)[0].cause, Cause::ByHand);
}

#[test]
fn a_disabled_circuit_lets_everything_through_and_counts_nothing() {
    let (breaker, _) = build(CircuitBreaker::builder().consecutive_failures(1));
    breaker.set_mode(Mode::Disabled);
    let late = breaker.try_acquire().unwrap();
    assert_eq!(end(&breaker, 100, Outcome::Failure), 100);
    assert_eq!((breaker.counts().calls, breaker.stats().failures), (0, 0));
    breaker.set_mode(Mode::Automatic);
    late.failure();
    assert_eq!(breaker.state(), State::Closed);
}

#[test]
fn metrics_only_counts_how_often_it_would_have_opened() {
    let rule = CircuitBreaker::builder()
        .failure_percent(50)
        .over_calls(10)
        .min_calls(10);
    let (breaker, _) = build(rule);
    breaker.set_mode(Mode::MetricsOnly);

    for _ in 0..3 {
        assert_eq!(
            end(&breaker, 20, Outcome::Success) + end(&breaker, 20, Outcome::Failure),
            40
        );
    }

    assert_eq!(
        (breaker.counts().failures, breaker.counts().failure_percent()),
        (10, 100)
    );
    assert_eq!(
        end(&breaker, 8, Outcome::Success) + end(&breaker, 1, Outcome::Failure),
        9
    );

    let stats = breaker.stats();
    assert_eq!(
        (
            stats.would_have_opened,
            stats.opened,
            stats.failures,
            stats.rejected
        ),
        (3, 0, 61, 0)
    );
}

#[test]
fn a_reset_forgets() {
    let (breaker, _) = build(CircuitBreaker::builder().consecutive_failures(3));
    for _ in 0..3 {
        end(&breaker, 2, Outcome::Failure);
        breaker.reset();
    }

    assert_eq!(breaker.state(), State::Closed);
    end(&breaker, 3, Outcome::Failure);
    breaker.reset();
    assert_eq!(end(&breaker, 2, Outcome::Failure), 2);
}

#[test]
fn missed_events_are_known_by_their_numbers() {
    let (breaker, _) = build(CircuitBreaker::builder());
    for _ in 0..100 {
        breaker.reset();
    }

    let events = breaker.events(0);
    assert_eq!((events.len(), events[0].number, events[63].number), (64, 37, 100));
    assert_eq!(breaker.events(98).len(), 2);
}
