//! Runs every interleaving of threads that share a circuit:
//! `RUSTFLAGS="--cfg patterns_loom" cargo test --release -p loom_tests --test circuit_breaker`.
#![cfg(patterns_loom)]

use std::{sync::Arc, time::Duration};

use circuit_breaker::{Builder, CircuitBreaker, Outcome, State};
use clock::ManualClock;
use loom::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

const SECOND: Duration = Duration::from_secs(1);

type Breaker = CircuitBreaker<ManualClock>;

fn build(builder: Builder) -> (Breaker, ManualClock) {
    let clock = ManualClock::new();
    (builder.open_for(SECOND).build_with(clock.clone()).unwrap(), clock)
}

/// Returns an open circuit that is due for probes.
fn due(probes: u32) -> (Breaker, ManualClock) {
    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1).probes(probes));
    breaker.try_acquire().unwrap().failure();
    clock.advance(SECOND);
    (breaker, clock)
}

/// Makes a call that ends with `outcome`. Returns whether it was permitted. Checks that at most `most` probes
/// run at the same time.
fn call(breaker: &Breaker, under_way: &AtomicU64, most: u64, outcome: Outcome) -> bool {
    let Ok(permit) = breaker.try_acquire() else {
        return false;
    };

    if permit.is_probe() {
        assert!(under_way.fetch_add(1, Ordering::SeqCst) < most);
        under_way.fetch_sub(1, Ordering::SeqCst);
    }

    permit.record(outcome);
    true
}

#[test]
fn the_number_of_probes_is_limited() {
    for outcome in [Outcome::Success, Outcome::Failure, Outcome::Ignored] {
        loom::model(move || {
            let (breaker, _clock) = due(1);
            let under_way = Arc::new(AtomicU64::new(0));

            let others: Vec<_> = (0..2)
                .map(|_| {
                    let breaker = breaker.clone();
                    let under_way = Arc::clone(&under_way);
                    thread::spawn(move || call(&breaker, &under_way, 1, outcome))
                })
                .collect();

            let calls = others.into_iter().map(|other| other.join().unwrap());
            assert!(calls.fold(false, |any, made| any | made), "no call was admitted");

            let expected = match outcome {
                Outcome::Success => State::Closed,
                Outcome::Failure => State::Open,
                Outcome::Ignored => State::HalfOpen,
            };

            assert_eq!(breaker.state(), expected);
        });
    }
}

#[test]
fn two_probes_close_it_once() {
    loom::model(|| {
        let (breaker, _clock) = due(2);
        let under_way = Arc::new(AtomicU64::new(0));

        let other = {
            let breaker = breaker.clone();
            let under_way = Arc::clone(&under_way);
            thread::spawn(move || call(&breaker, &under_way, 2, Outcome::Success))
        };

        assert!(call(&breaker, &under_way, 2, Outcome::Success));
        assert!(other.join().unwrap());
        assert_eq!(breaker.state(), State::Closed);
        assert_eq!(breaker.stats().successes, 2);
    });
}

#[test]
fn a_late_result_changes_no_newer_state() {
    for over_time in [false, true] {
        for outcome in [Outcome::Success, Outcome::Failure, Outcome::Ignored] {
            loom::model(move || {
                let rule = CircuitBreaker::builder().consecutive_failures(1);
                let (breaker, _clock) = build(if over_time { rule.over_time(SECOND) } else { rule });
                let late = breaker.try_acquire_owned().unwrap();
                let other = thread::spawn(move || late.record(outcome));

                // The reset discards a result that was recorded before it. A later result must be ignored.
                breaker.reset();
                breaker.try_acquire().unwrap().success();
                other.join().unwrap();

                let counts = breaker.counts();
                assert_eq!(
                    (breaker.state(), counts.calls, counts.failures),
                    (State::Closed, 1, 0)
                );
            });
        }
    }
}

#[test]
fn a_late_probe_changes_no_newer_round() {
    loom::model(|| {
        let (breaker, clock) = due(1);
        let late = breaker.try_acquire_owned().unwrap();
        clock.advance(SECOND);

        let other = thread::spawn(move || late.record(Outcome::Failure));
        // The late probe either fails before this call, and the circuit opens again, or this call is the only
        // probe.
        match breaker.try_acquire() {
            Ok(probe) => {
                assert!(probe.is_probe());
                probe.success();
                other.join().unwrap();
                assert_eq!(breaker.state(), State::Closed);
            }
            Err(rejection) => {
                other.join().unwrap();
                assert_eq!((rejection.state, breaker.state()), (State::Open, State::Open));
            }
        }
    });
}

#[test]
fn concurrent_calls_are_all_counted() {
    loom::model(|| {
        let (breaker, _clock) = build(CircuitBreaker::builder().consecutive_failures(3));
        let others = [Outcome::Success, Outcome::Failure].map(|outcome| {
            let breaker = breaker.clone();
            thread::spawn(move || breaker.try_acquire().unwrap().record(outcome))
        });

        breaker.try_acquire().unwrap().success();
        others.into_iter().for_each(|other| other.join().unwrap());
        let counts = breaker.counts();
        assert_eq!(
            (counts.calls, counts.failures, breaker.stats().successes),
            (3, 1, 2)
        );
    });
}
