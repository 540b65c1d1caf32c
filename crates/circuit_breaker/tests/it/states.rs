//! What `state` reports once the open interval is over.

use circuit_breaker::{CircuitBreaker, Mode, Outcome, State};

use crate::{SECOND, build, end};

#[test]
fn a_circuit_is_half_open_once_a_probe_is_due_and_asking_uses_up_none() {
    let (breaker, clock) = build(CircuitBreaker::builder());
    end(&breaker, 5, Outcome::Failure);

    clock.advance(29 * SECOND);
    assert_eq!(breaker.state(), State::Open);

    clock.advance(SECOND);
    assert_eq!([breaker.state(), breaker.state()], [State::HalfOpen; 2]);
    assert!(breaker.try_acquire().unwrap().is_probe());
}

#[test]
fn a_circuit_that_is_forced_open_stays_open() {
    let (breaker, clock) = build(CircuitBreaker::builder());
    breaker.set_mode(Mode::ForcedOpen);
    clock.advance(3_600 * SECOND);
    assert_eq!(breaker.state(), State::Open);
}

#[test]
fn a_clock_that_is_set_back_delays_the_probe_by_one_interval() {
    let (breaker, clock) = build(CircuitBreaker::builder());
    let start = clock::Clock::now(&clock);
    clock.advance(3_600 * SECOND);
    end(&breaker, 5, Outcome::Failure);

    clock.set(start);
    assert_eq!(breaker.state(), State::Open);
    clock.advance(30 * SECOND);
    assert_eq!(breaker.state(), State::HalfOpen);
}

#[cfg(feature = "fleet")]
#[tokio::test(start_paused = true)]
async fn a_caller_that_asks_first_waits_for_the_interval_of_its_fleet_and_then_recovers() {
    use circuit_breaker::{FleetMember, FleetRules, Memory, TokioClock};

    let rule = CircuitBreaker::builder()
        .consecutive_failures(1)
        .open_for(2 * SECOND);
    let breaker = rule.clock(TokioClock::new()).build().unwrap();
    let store = Memory::with_clock(TokioClock::new());
    let _member = FleetMember::join(&breaker, store, "shop", FleetRules::new(1, 20 * SECOND));
    breaker.try_acquire().unwrap().failure();

    let mut seconds = tokio::time::interval(SECOND);
    for second in 0..25 {
        seconds.tick().await;
        let is_open = breaker.state() == State::Open;
        assert!(is_open || second >= 20, "second {second}");
        if !is_open {
            let _ = breaker.call(|| Ok::<_, ()>(()));
        }
    }
    assert_eq!(breaker.state(), State::Closed);
}
