//! Results of calls from an earlier state have no effect on the current one.

use circuit_breaker::{CircuitBreaker, Outcome, State};

use crate::{SECOND, build, end};

#[test]
fn calls_that_hung_across_an_outage_leave_it_closed() {
    for rule in [
        CircuitBreaker::builder().consecutive_failures(5),
        CircuitBreaker::builder()
            .failure_percent(10)
            .over_calls(100)
            .min_calls(1),
        CircuitBreaker::builder()
            .failure_percent(10)
            .over_time(600 * SECOND)
            .min_calls(1),
    ] {
        let (breaker, clock) = build(rule.open_for(SECOND));
        let hung: Vec<_> = (0..200).map(|_| breaker.try_acquire().unwrap()).collect();
        end(&breaker, 10, Outcome::Failure);
        assert_eq!(breaker.state(), State::Open);
        clock.advance(SECOND);
        assert_eq!(end(&breaker, 20, Outcome::Success), 20, "it has recovered");
        hung.into_iter().for_each(circuit_breaker::Permit::failure);
        assert_eq!((breaker.state(), breaker.counts().failures), (State::Closed, 0));
        assert_eq!(breaker.stats().late, 200);
    }
}

#[test]
fn a_late_success_closes_nothing() {
    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1).open_for(SECOND));
    let hung = breaker.try_acquire().unwrap();
    end(&breaker, 1, Outcome::Failure);
    clock.advance(SECOND);

    let _probe = breaker.try_acquire().unwrap();
    hung.success();
    assert_eq!(breaker.state(), State::HalfOpen);
    assert!(
        breaker.try_acquire().is_err(),
        "nor does it make place for another probe"
    );
}

#[test]
fn a_probe_that_answers_in_the_next_round_has_no_effect() {
    for outcome in [Outcome::Success, Outcome::Failure, Outcome::Ignored] {
        let rule = CircuitBreaker::builder()
            .consecutive_failures(1)
            .open_for(SECOND)
            .probes(2);
        let (breaker, clock) = build(rule);
        end(&breaker, 1, Outcome::Failure);
        clock.advance(SECOND);

        let late = breaker.try_acquire().unwrap();
        let fails = breaker.try_acquire().unwrap();
        fails.failure();
        clock.advance(SECOND);

        let _second_round = (breaker.try_acquire().unwrap(), breaker.try_acquire().unwrap());
        late.record(outcome);
        assert_eq!(breaker.state(), State::HalfOpen, "{outcome:?}");
        assert!(breaker.try_acquire().is_err(), "{outcome:?}");
    }
}

#[test]
fn a_probe_that_hangs_loses_its_place_after_its_lease() {
    let rule = CircuitBreaker::builder()
        .consecutive_failures(1)
        .open_for(SECOND)
        .probe_lease(7 * SECOND);
    let (breaker, clock) = build(rule);
    end(&breaker, 1, Outcome::Failure);
    clock.advance(SECOND);

    let hangs = breaker.try_acquire().unwrap();
    clock.advance(6 * SECOND);
    assert_eq!(breaker.try_acquire().unwrap_err().retry_after, SECOND);
    clock.advance(SECOND);

    let next = breaker.try_acquire().unwrap();
    assert!(next.is_probe() && breaker.try_acquire().is_err());
    hangs.failure();
    next.success();
    assert_eq!(breaker.state(), State::Closed);
}
