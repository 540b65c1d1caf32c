//! Conformance cases. Invalid options, and closing.
//!
//! Each case gets a [`Fixture`] with two handles of a fresh bus, and panics if the bus breaks its contract.
//! `done` unwraps a result that must be `Ok`. `kind_of` returns the kind of an expected error.
//! `publish_numbers` publishes the payloads "0", "1" and so on.

use std::assert_matches;

use super::{Case, Fixture, done, expect_numbers, kind_of, message, next_event, pattern};
use crate::{Acks, ErrorKind, Event, Options, Overflow, Start};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        what_a_backend_cannot_do_is_refused,
        options_that_make_no_sense_are_refused,
        a_bus_is_well,
        after_the_end_nothing_is_taken,
        what_waits_comes_before_the_end,
        the_end_comes_once,
    ]
}

async fn what_a_backend_cannot_do_is_refused(fixture: Fixture) {
    let capability = fixture.bus.capability();
    let optional_features = [
        (capability.groups, Options::new().group("g")),
        (capability.replay, Options::new().start(Start::Beginning)),
        (capability.acks, Options::new().acks(Acks::Manual)),
        (capability.back_pressure, Options::new().overflow(Overflow::Block)),
    ];

    for (is_supported, options) in optional_features {
        let subscribed = fixture.bus.subscribe(&pattern("a"), options).await;
        if is_supported {
            done(subscribed);
        } else {
            assert_eq!(kind_of(subscribed), ErrorKind::Unsupported);
        }
    }
}

async fn options_that_make_no_sense_are_refused(fixture: Fixture) {
    let subscribed = fixture
        .bus
        .subscribe(&pattern("a"), Options::new().capacity(0))
        .await;
    assert_eq!(kind_of(subscribed), ErrorKind::Invalid);
    if fixture.bus.capability().groups {
        let subscribed = fixture
            .bus
            .subscribe(&pattern("a"), Options::new().group(""))
            .await;
        assert_eq!(kind_of(subscribed), ErrorKind::Invalid);
    }
}

/// An open bus passes its health check.
async fn a_bus_is_well(fixture: Fixture) {
    done(fixture.bus.health().await);
}

/// After `close`, every call fails with `Closed`, except another `close`.
async fn after_the_end_nothing_is_taken(fixture: Fixture) {
    done(fixture.bus.close().await);
    assert_eq!(
        kind_of(fixture.bus.publish(message("a", "")).await),
        ErrorKind::Closed
    );

    let results = fixture
        .bus
        .publish_batch(vec![message("a", ""), message("b", "")])
        .await;
    assert_eq!(
        results.into_iter().map(kind_of).collect::<Vec<_>>(),
        [ErrorKind::Closed; 2]
    );
    assert_eq!(
        kind_of(fixture.bus.subscribe(&pattern("a"), Options::new()).await),
        ErrorKind::Closed
    );
    assert_eq!(kind_of(fixture.bus.health().await), ErrorKind::Closed);
    done(fixture.bus.close().await);
}

/// Messages that have reached the process are delivered; messages still on a server may not be.
async fn what_waits_comes_before_the_end(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    fixture.publish_numbers("a", 100).await;
    expect_numbers(&mut subscription, 50).await;
    done(fixture.bus.close().await);

    let mut expected = 50;
    loop {
        match next_event(&mut subscription).await {
            Event::Message(message) => assert_eq!(message.payload(), &expected.to_string()),
            Event::Closed => break,
            other => panic!("expected messages, got {other:?}"),
        }
        expected += 1;
    }

    let has_server = fixture.bus.capability().shared;
    if has_server {
        assert!(expected <= 100, "the end came after {expected}");
    } else {
        assert_eq!(expected, 100, "the end came too early");
    }
}

/// A subscription yields `Closed` once, and then nothing.
async fn the_end_comes_once(fixture: Fixture) {
    let mut subscription = fixture.subscribe("a").await;
    done(fixture.bus.close().await);
    assert_matches!(next_event(&mut subscription).await, Event::Closed);
    assert!(subscription.next().await.is_none() && subscription.try_next().is_none());
}
