//! Circuits, callers and members of a fleet that have come and gone leave no memory behind.

#[path = "../../../backends/tests/shared/heap.rs"]
mod heap;

use circuit_breaker::{
    CircuitBreaker, FleetRules, ManualClock, Memory, Outcome, Registry, backend::SyncRequest,
};
use heap::assert_no_leak;

use crate::{SECOND, build, end};

#[tokio::test]
async fn shared_circuits_that_nobody_asks_for_again() {
    let clock = ManualClock::new();
    let store = Memory::with_clock(clock.clone());
    let vote = |circuit: &str, ttl, process| {
        let rules = FleetRules::new(2, SECOND).vote_ttl(ttl);
        store
            .sync_now(circuit, &rules, process, SyncRequest::Open { epoch: 0 })
            .unwrap()
    };
    let day = 86_400 * SECOND;
    vote("recent", day, 1);

    assert_no_leak(async |circuit| {
        vote(&circuit.to_string(), SECOND, 1);
        clock.advance(SECOND);
    })
    .await;

    // A vote that is still valid under its own rules is kept.
    assert_eq!(vote("recent", day, 2).state, circuit_breaker::State::Open);
}

#[tokio::test]
async fn endpoints_whose_failures_have_expired() {
    let clock = ManualClock::new();
    let rule = CircuitBreaker::builder()
        .consecutive_failures(2)
        .over_time(SECOND);
    let registry: Registry<u64, _> = Registry::with_clock(10, rule, clock.clone()).unwrap();

    assert_no_leak(async |endpoint| {
        end(&registry.get(&endpoint), 1, Outcome::Failure);
        clock.advance(SECOND);
    })
    .await;

    assert_eq!(registry.not_kept(), 0);
}

#[tokio::test]
async fn outages_of_one_circuit() {
    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1));

    assert_no_leak(async |_| {
        assert_eq!(end(&breaker, 2, Outcome::Failure), 1);
        clock.advance(3_600 * SECOND);
        assert_eq!(end(&breaker, 2, Outcome::Success), 2);
    })
    .await;
}

#[tokio::test]
async fn shared_circuits_that_are_found_healthy_again() {
    let clock = ManualClock::new();
    let store = Memory::with_clock(clock.clone());
    let rules = FleetRules::new(2, SECOND).vote_ttl(SECOND);

    assert_no_leak(async |circuit| {
        for request in [
            SyncRequest::Open { epoch: 0 },
            SyncRequest::Read,
            SyncRequest::Read,
        ] {
            store.sync_now(&circuit.to_string(), &rules, 1, request).unwrap();
            clock.advance(2 * SECOND);
        }
    })
    .await;
}

#[cfg(feature = "fleet")]
#[tokio::test]
async fn members_that_have_left_their_fleet() {
    let store = Memory::new();
    let rules = FleetRules::new(2, SECOND);

    assert_no_leak(async |_| {
        let breaker = CircuitBreaker::new(3, SECOND);
        let _member = circuit_breaker::FleetMember::join(&breaker, store.clone(), "payments", rules);
        tokio::task::yield_now().await;
    })
    .await;
}

#[cfg(feature = "tower")]
#[tokio::test]
async fn callers_that_gave_up_on_a_busy_service() {
    use std::{
        future::Pending,
        task::{Context, Poll, Waker},
    };

    use tower_layer::Layer;
    use tower_service::Service;

    struct Busy;

    impl Service<()> for Busy {
        type Response = ();
        type Error = ();
        type Future = Pending<Result<(), ()>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ()>> {
            Poll::Pending
        }

        fn call(&mut self, (): ()) -> Self::Future {
            unreachable!("it is never ready")
        }
    }

    let (breaker, _) = build(CircuitBreaker::builder().on_not_ready(Outcome::Ignored));
    let layer = circuit_breaker::tower::CircuitBreakerLayer::new(breaker);

    assert_no_leak(async |_| {
        let mut service = layer.layer(Busy);
        for _ in 0..2 {
            assert!(
                service
                    .poll_ready(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
        }
    })
    .await;
}
