//! The textbook form in `examples/` admits the same calls as a circuit, even if calls overlap.

use std::collections::HashSet;

use circuit_breaker::{CircuitBreaker, Outcome, State};
use testkit::SplitMix64;
use textbook_breaker::{Breaker, State as TextbookState};

use crate::{SECOND, build};

#[path = "../../examples/textbook_breaker.rs"]
#[expect(dead_code, reason = "its `main`")]
mod textbook_breaker;

fn state_of(textbook: &Breaker, now: u64) -> State {
    match textbook.state {
        TextbookState::Open { until } if now >= until => State::HalfOpen,
        TextbookState::Closed { .. } => State::Closed,
        TextbookState::Open { .. } => State::Open,
        TextbookState::HalfOpen => State::HalfOpen,
    }
}

#[test]
fn a_circuit_changes_as_its_textbook_form() {
    let mut late_results = HashSet::new();
    for seed in 0..20 {
        let mut random = SplitMix64(seed);
        let max_failures = random.of(&[1, 2, 4]);
        let open_for: u32 = random.of(&[1, 5, 30]);

        // The textbook form never replaces a slow probe, so the lease outlasts the test.
        let builder = CircuitBreaker::builder()
            .consecutive_failures(max_failures)
            .open_for(SECOND * open_for)
            .probe_lease(SECOND * 10_000);
        let (real, clock) = build(builder);
        let mut textbook = Breaker {
            max_failures,
            open_for: open_for.into(),
            state: TextbookState::Closed { failures: 0 },
            epoch: 0,
        };

        let mut now = 0;
        let mut in_flight = Vec::new();
        for step in 0..1_000 {
            let pause: u32 = random.of(&[0, 0, 1, 4]);
            clock.advance(SECOND * pause);
            now += u64::from(pause);

            // Each step starts a call or ends any one of those in flight.
            if in_flight.is_empty() || random.below(5) < 3 {
                let permit = real.try_acquire();
                let epoch = textbook.allow(now);
                assert_eq!(epoch.is_some(), permit.is_ok(), "seed {seed}, step {step}");
                in_flight.extend(permit.ok().zip(epoch));
            } else {
                let index = usize::try_from(random.below(in_flight.len() as u64)).unwrap();
                let (permit, epoch) = in_flight.swap_remove(index);
                let outcome = random.of(&[Outcome::Success, Outcome::Failure]);
                let is_success = outcome == Outcome::Success;
                if permit.epoch() != real.epoch() {
                    late_results.insert((real.state(), is_success));
                }

                permit.record(outcome);
                textbook.record(epoch, is_success, now);
            }

            assert_eq!(state_of(&textbook, now), real.state(), "seed {seed}, step {step}");
        }
    }

    // A late success and a late failure have each arrived in all three states.
    assert_eq!(late_results.len(), 6, "{late_results:?}");
}
