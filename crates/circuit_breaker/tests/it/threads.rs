//! Many concurrent threads.

use std::{
    sync::{
        Barrier,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use circuit_breaker::{CircuitBreaker, Outcome, State};

use crate::{SECOND, build, end};

const THREADS: u64 = 8;

#[test]
fn every_call_is_counted_once() {
    const CALLS: u64 = 20_000;

    for rule in [
        CircuitBreaker::builder()
            .failure_percent(100)
            .over_calls(1_000_000),
        CircuitBreaker::builder().failure_percent(100).over_time(SECOND),
    ] {
        let (breaker, _) = build(rule);
        thread::scope(|scope| {
            for thread in 0..THREADS {
                let breaker = &breaker;
                scope.spawn(move || {
                    for call in 0..CALLS {
                        let fails = (call + thread).is_multiple_of(10);
                        let outcome = if fails { Outcome::Failure } else { Outcome::Success };
                        breaker.try_acquire().unwrap().record(outcome);
                    }
                });
            }
        });

        let counts = breaker.counts();
        let stats = breaker.stats();
        assert_eq!(
            (counts.calls, counts.failures),
            (THREADS * CALLS, THREADS * CALLS / 10)
        );
        assert_eq!(stats.successes + stats.failures, THREADS * CALLS);
    }
}

#[test]
fn there_are_never_more_probes_than_may_be() {
    const PROBES: u32 = 3;

    let rule = CircuitBreaker::builder()
        .consecutive_failures(1)
        .open_for(SECOND)
        .probes(PROBES);
    let (breaker, clock) = build(rule.probe_lease(1_000 * SECOND));

    for round in 0..50 {
        end(&breaker, 1, Outcome::Failure);
        assert_eq!(breaker.state(), State::Open);
        clock.advance(SECOND);

        let barrier = Barrier::new(8);
        let under_way = AtomicU64::new(0);
        let most = AtomicU64::new(0);

        thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    barrier.wait();

                    for _ in 0..200 {
                        let Ok(permit) = breaker.try_acquire() else {
                            continue;
                        };

                        if !permit.is_probe() {
                            permit.success();
                            continue;
                        }

                        most.fetch_max(under_way.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                        thread::yield_now();
                        under_way.fetch_sub(1, Ordering::SeqCst);

                        permit.record(if round & 1 == 0 {
                            Outcome::Success
                        } else {
                            Outcome::Ignored
                        });
                    }
                });
            }
        });

        assert!((1..=u64::from(PROBES)).contains(&most.into_inner()));
        breaker.reset();
    }
}
