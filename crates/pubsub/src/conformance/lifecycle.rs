//! Invalid options, and closing.

use super::{Case, Fixture, done, expect_numbers, kind_of, message, next, pattern};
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

async fn what_a_backend_cannot_do_is_refused(f: Fixture) {
    let capability = f.bus.capability();
    let all = [
        (capability.groups, Options::new().group("g")),
        (capability.replay, Options::new().start(Start::Beginning)),
        (capability.acks, Options::new().acks(Acks::Manual)),
        (capability.back_pressure, Options::new().overflow(Overflow::Block)),
    ];

    for (is_there, options) in all {
        let subscribed = f.bus.subscribe(&pattern("a"), options).await;
        if is_there {
            done(subscribed);
        } else {
            assert_eq!(kind_of(subscribed), ErrorKind::Unsupported);
        }
    }
}

async fn options_that_make_no_sense_are_refused(f: Fixture) {
    let subscribed = f.bus.subscribe(&pattern("a"), Options::new().capacity(0)).await;
    assert_eq!(kind_of(subscribed), ErrorKind::Invalid);
    if f.bus.capability().groups {
        let subscribed = f.bus.subscribe(&pattern("a"), Options::new().group("")).await;
        assert_eq!(kind_of(subscribed), ErrorKind::Invalid);
    }
}

async fn a_bus_is_well(f: Fixture) {
    done(f.bus.health().await);
}

async fn after_the_end_nothing_is_taken(f: Fixture) {
    done(f.bus.close().await);
    assert_eq!(kind_of(f.bus.publish(message("a", "")).await), ErrorKind::Closed);

    let results = f
        .bus
        .publish_batch(vec![message("a", ""), message("b", "")])
        .await;
    assert_eq!(
        results.into_iter().map(kind_of).collect::<Vec<_>>(),
        [ErrorKind::Closed; 2]
    );
    assert_eq!(
        kind_of(f.bus.subscribe(&pattern("a"), Options::new()).await),
        ErrorKind::Closed
    );
    assert_eq!(kind_of(f.bus.health().await), ErrorKind::Closed);
    done(f.bus.close().await);
}

/// Messages that have reached the process are delivered; messages still on a server may not be.
async fn what_waits_comes_before_the_end(f: Fixture) {
    let mut subscription = f.subscribe("a").await;
    f.publish_numbers("a", 100).await;
    expect_numbers(&mut subscription, 50).await;
    done(f.bus.close().await);

    let mut at = 50;
    loop {
        match next(&mut subscription).await {
            Event::Message(message) => assert_eq!(message.payload(), &at.to_string()),
            Event::Closed => break,
            other => panic!("expected messages, got {other:?}"),
        }
        at += 1;
    }

    assert!(
        at <= 100 && (f.bus.capability().shared || at == 100),
        "the end came after {at}"
    );
}

async fn the_end_comes_once(f: Fixture) {
    let mut subscription = f.subscribe("a").await;
    done(f.bus.close().await);
    assert!(matches!(next(&mut subscription).await, Event::Closed));
    assert!(subscription.next().await.is_none() && subscription.try_next().is_none());
}
