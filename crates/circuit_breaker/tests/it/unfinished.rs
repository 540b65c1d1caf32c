//! How calls that do not complete are counted.

use std::{future::pending, panic::catch_unwind, time::Duration};

use circuit_breaker::{CircuitBreaker, Dropped, Outcome, State};

use crate::{SECOND, build};

#[test]
fn a_panic_counts_as_configured() {
    for (outcome, state) in [(Outcome::Failure, State::Open), (Outcome::Ignored, State::Closed)] {
        let rule = CircuitBreaker::builder()
            .consecutive_failures(2)
            .on_panic(outcome);

        // All other settings have no effect.
        let (breaker, _) = build(rule.on_drop(Dropped::Ignored));
        for _ in 0..2 {
            let shared = std::panic::AssertUnwindSafe(&breaker);
            let call = || -> Result<(), ()> { panic!("a bug behind the circuit") };
            assert!(
                catch_unwind(|| shared.call(call)).is_err(),
                "a panic goes on to the caller"
            );
        }

        assert_eq!(breaker.state(), state);
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_time_outs_opens_it() {
    let (breaker, _) = build(CircuitBreaker::builder().consecutive_failures(5));
    for _ in 0..5 {
        let call = breaker.call_async(pending::<Result<(), ()>>);
        assert!(tokio::time::timeout(SECOND, call).await.is_err());
    }
    assert_eq!(breaker.state(), State::Open);
}

#[test]
fn a_dropped_call_counts_as_configured() {
    let second = Duration::from_secs(1);
    for (dropped, takes, state) in [
        (Dropped::Failure, Duration::ZERO, State::Open),
        (Dropped::Ignored, 10 * second, State::Closed),
    ] {
        let rule = CircuitBreaker::builder()
            .slow_calls(second, 100)
            .consecutive_failures(1);
        let (breaker, clock) = build(rule.on_drop(dropped));
        let permit = breaker.try_acquire().unwrap();

        clock.advance(takes);
        drop(permit);
        assert_eq!(breaker.state(), state, "{dropped:?} after {takes:?}");
    }
}

#[test]
fn a_probe_that_was_called_off_gives_its_place_back() {
    let rule = CircuitBreaker::builder()
        .consecutive_failures(1)
        .on_drop(Dropped::Ignored);
    let (breaker, clock) = build(rule);
    breaker.try_acquire().unwrap().failure();
    clock.advance(30 * SECOND);

    for _ in 0..10 {
        drop(breaker.try_acquire().unwrap());
    }

    assert_eq!(breaker.state(), State::HalfOpen);
    breaker.try_acquire().unwrap().success();
    assert_eq!(breaker.state(), State::Closed);
}
