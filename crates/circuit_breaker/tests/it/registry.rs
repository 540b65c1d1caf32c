//! A circuit for each endpoint.

use circuit_breaker::{CircuitBreaker, Mode, Outcome, Registry, State};
use clock::ManualClock;

use crate::{SECOND, end};

fn registry(most: usize) -> (Registry<String, ManualClock>, ManualClock) {
    let clock = ManualClock::new();
    let rule = CircuitBreaker::builder()
        .consecutive_failures(2)
        .over_time(10 * SECOND);
    (Registry::with_clock(most, rule, clock.clone()).unwrap(), clock)
}

#[test]
fn a_flood_of_new_endpoints_resets_no_failing_one() {
    let (registry, _) = registry(100);
    end(&registry.get("open"), 2, Outcome::Failure);
    end(&registry.get("one failure"), 1, Outcome::Failure);

    let held = registry.get("held");
    for route in 0..10_000 {
        assert_eq!(
            end(
                &registry.get(format!("made-up/{route}").as_str()),
                1,
                Outcome::Success
            ),
            1
        );
    }

    assert_eq!((registry.len(), registry.not_kept()), (100, 0));
    assert_eq!(registry.get("open").state(), State::Open);
    end(&registry.get("one failure"), 1, Outcome::Failure);

    assert_eq!(
        registry.get("one failure").state(),
        State::Open,
        "the first one counts"
    );

    end(&held, 2, Outcome::Failure);

    assert_eq!(
        registry.get("held").state(),
        State::Open,
        "who held on to it shares it with others"
    );
}

#[test]
fn a_registry_full_of_failures_keeps_them_and_its_bound() {
    let (registry, clock) = registry(10);
    for route in 0..1_000 {
        end(&registry.get(route.to_string().as_str()), 1, Outcome::Failure);
    }

    assert_eq!((registry.len(), registry.not_kept()), (10, 990));
    assert_eq!(end(&registry.get("0"), 1, Outcome::Failure), 1);

    assert_eq!(
        registry.get("0").state(),
        State::Open,
        "the first failure was remembered"
    );

    clock.advance(11 * SECOND);

    for route in 0..9 {
        end(
            &registry.get(format!("new/{route}").as_str()),
            1,
            Outcome::Failure,
        );
    }

    assert_eq!(
        (registry.len(), registry.not_kept()),
        (10, 990),
        "old failures have left their window"
    );

    assert_eq!(registry.get("0").state(), State::Open);
}

#[test]
fn a_forgotten_circuit_makes_room_for_a_new_one() {
    for failures in [1, 5] {
        let clock = ManualClock::new();
        let registry: Registry<String, _> =
            Registry::with_clock(1, CircuitBreaker::builder(), clock.clone()).unwrap();
        end(&registry.get("old"), failures, Outcome::Failure);

        clock.advance(30 * SECOND);
        registry.get("new");
        assert_eq!(registry.not_kept(), 1, "it is too early");

        clock.advance(SECOND);
        let sent = (0..100).map(|_| end(&registry.get("new"), 1, Outcome::Failure));
        assert_eq!(sent.sum::<u32>(), 5);
    }
}

#[test]
fn an_old_circuit_stays_if_it_is_in_use_or_held_or_set_by_hand() {
    let (registry, clock) = registry(4);
    for endpoint in ["used", "held", "forced", "disabled"] {
        end(&registry.get(endpoint), 2, Outcome::Failure);
    }
    let _held = registry.get("held");
    registry.get("forced").set_mode(Mode::ForcedOpen);
    registry.get("disabled").set_mode(Mode::Disabled);

    for round in 1..=10 {
        clock.advance(20 * SECOND);
        registry.get("new");
        assert_eq!(registry.not_kept(), round);
        registry.get("used");
    }
}

#[test]
fn a_registry_of_nothing_is_refused() {
    assert!(Registry::<String>::new(0, CircuitBreaker::builder()).is_err());
    assert!(Registry::<String>::new(1, CircuitBreaker::builder().probes(0)).is_err());
}

#[cfg(feature = "tokio")]
#[tokio::test(start_paused = true)]
async fn a_registry_of_the_default_type_can_follow_paused_time() {
    let rule = CircuitBreaker::builder().consecutive_failures(1);
    let paused: Registry = Registry::new(1, rule.clone().clock(clock::TokioClock::new())).unwrap();
    let real: Registry = Registry::new(1, rule).unwrap();
    for registry in [&paused, &real] {
        registry.get("shop").try_acquire().unwrap().failure();
    }

    tokio::time::advance(29 * SECOND).await;
    assert_eq!(paused.get("shop").try_acquire().unwrap_err().retry_after, SECOND);

    tokio::time::advance(SECOND).await;
    assert!(paused.get("shop").try_acquire().is_ok());
    assert!(real.get("shop").try_acquire().is_err());
}

#[test]
fn keys_are_logged_on_request() {
    let log = testkit::Log::start();
    let logged = registry(1).0.log_keys();
    end(&logged.get("shop:443"), 2, Outcome::Failure);
    // The registry is full, so it does not keep this circuit.
    end(&logged.get("bank:443"), 2, Outcome::Failure);
    end(&registry(1).0.get("secret"), 2, Outcome::Failure);

    let log = log.text();
    let lines: Vec<_> = log.lines().collect();
    assert_eq!(lines.len(), 3, "{log}");
    assert!(lines[0].contains(r#"key="shop:443""#), "{log}");
    assert!(lines[1].contains(r#"key="bank:443""#), "{log}");
    assert!(
        !lines[2].contains("key=") && !lines[2].contains("secret"),
        "{log}"
    );
}
