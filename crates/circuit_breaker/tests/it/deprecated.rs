//! The names of release 0.1.0 still work.

#![allow(deprecated, reason = "they are what is tested")]

use circuit_breaker::{Answer, Ask, FleetRules, Memory, State};

use crate::SECOND;

#[test]
fn former_names_reach_the_same_items() {
    let rules = FleetRules::new(1, SECOND).remember(2 * SECOND);
    assert_eq!(rules, FleetRules::new(1, SECOND).vote_ttl(2 * SECOND));

    let shared: Answer = Memory::new()
        .ask_now("c", &rules, 1, Ask::Open { epoch: 0 })
        .unwrap();
    assert_eq!(shared.state, State::Open);

    #[cfg(feature = "fleet")]
    let _ = circuit_breaker::FleetMember::is_in_touch;
}

#[cfg(feature = "tower")]
#[test]
fn former_names_of_the_layers_reach_the_same_items() {
    use circuit_breaker::{
        CircuitBreaker, Outcome,
        tower::{Budget, ByResult, CircuitBreakerLayer, Guarded, Judge, MadeCalls, RetryLayer},
    };
    use tower_layer::Layer;

    assert_eq!(Judge::<(), ()>::judge(&ByResult, Err(&())), Outcome::Failure);
    assert_eq!(Budget::new(20, 3).left(), 3);

    let layer = CircuitBreakerLayer::new(CircuitBreaker::new(1, SECOND)).judged_by(ByResult);
    let service: Guarded<()> = layer.layer(());
    assert_eq!(service.breaker().state(), State::Closed);

    let _: RetryLayer = RetryLayer::new(Budget::default())
        .pauses(SECOND, SECOND)
        .judged_by(MadeCalls(ByResult));
}
