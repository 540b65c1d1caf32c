//! The warning for a circuit that cannot close because its probes are dropped.

use circuit_breaker::{CircuitBreaker, Dropped, ManualClock, Outcome};
use testkit::Log;
use tokio::{task::yield_now, try_join};

use crate::{SECOND, build, end};

const WARNING: &str = "probes are dropped";

/// Returns a circuit whose next call is a probe.
fn after_an_outage(on_drop: Dropped) -> (CircuitBreaker<ManualClock>, ManualClock) {
    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1).on_drop(on_drop));
    end(&breaker, 1, Outcome::Failure);
    clock.advance(3_600 * SECOND);
    (breaker, clock)
}

#[tokio::test]
async fn calls_in_try_join_cause_a_warning() {
    for on_drop in [Dropped::Failure, Dropped::Ignored] {
        let log = Log::start();
        let (breaker, clock) = after_an_outage(on_drop);
        let call = || {
            breaker.call_async(|| async {
                yield_now().await;
                Ok::<_, &str>(())
            })
        };

        for _ in 0..3 {
            try_join!(call(), call(), call()).unwrap_err();
            clock.advance(3_600 * SECOND);
        }
        assert_eq!(log.levels(WARNING), ["WARN"]);
    }
}

#[test]
fn the_warning_is_repeated_at_most_every_ten_seconds() {
    let log = Log::start();
    let (breaker, clock) = after_an_outage(Dropped::Ignored);

    for _ in 0..25 {
        drop(breaker.try_acquire().unwrap());
        clock.advance(SECOND);
    }
    assert_eq!(log.levels(WARNING).len(), 3);
}

#[test]
fn failed_probes_and_occasional_drops_cause_no_warning() {
    let log = Log::start();
    let (breaker, clock) = after_an_outage(Dropped::Ignored);

    for _ in 0..5 {
        for _ in 0..5 {
            breaker.try_acquire().unwrap().failure();
            clock.advance(3_600 * SECOND);
        }
        drop(breaker.try_acquire().unwrap());
        breaker.try_acquire().unwrap().success();

        // The circuit is closed, so these are not probes.
        for _ in 0..5 {
            drop(breaker.try_acquire().unwrap());
        }
    }
    assert!(log.levels(WARNING).is_empty(), "{}", log.text());
}
