//! The conformance suite: the cases that every backend of this crate must pass.
//!
//! Each case gets a [`Fixture`]: two handles on a bus that nothing else uses. A case panics when the bus
//! breaks the [contract](crate::Bus). The test setup must not lose messages in transit, and each event must
//! arrive within 30 s.

use std::{sync::Arc, time::Duration};

use backends::conformance::{done, kind_of};

use crate::{Capability, DynBus, Event, Message, Options, Pattern, Result, Subscription, Topic};

mod groups;
mod lifecycle;
mod messages;
mod overflow;
mod replay;
mod requests;
mod subscriptions;
mod wildcards;

/// The bus that a case runs on.
#[derive(Clone, Debug)]
pub struct Fixture {
    bus: Arc<dyn DynBus>,
    /// A second publisher, which the backend cannot tell from one in another process.
    other: Arc<dyn DynBus>,
}

backends::conformance_case!(Fixture, Capability);

/// Returns all cases.
#[must_use]
pub fn cases() -> Vec<Case> {
    let all = [
        wildcards::cases,
        messages::cases,
        subscriptions::cases,
        overflow::cases,
        groups::cases,
        replay::cases,
        requests::cases,
        lifecycle::cases,
    ];

    all.into_iter().flat_map(|cases| cases()).collect()
}

impl Fixture {
    /// Creates a fixture from two handles of one bus.
    pub fn new(bus: Arc<dyn DynBus>, other: Arc<dyn DynBus>) -> Self {
        Self { bus, other }
    }

    async fn subscribe(&self, pattern: &str) -> Subscription {
        self.subscribe_with(pattern, Options::new().capacity(100_000))
            .await
    }

    async fn subscribe_with(&self, pattern: &str, options: Options) -> Subscription {
        done(self.bus.subscribe(&self::pattern(pattern), options).await)
    }

    /// Publishes a message. All messages share a key, so they keep their order.
    async fn publish(&self, topic: &str, payload: &str) {
        done(self.bus.publish(message(topic, payload)).await);
    }

    /// Publishes the numbers from 0 in batches, as payloads.
    async fn publish_numbers(&self, topic: &str, count: usize) {
        for start in (0..count).step_by(100) {
            let batch = (start..count.min(start + 100))
                .map(|n| message(topic, &n.to_string()))
                .collect();
            self.bus.publish_batch(batch).await.into_iter().for_each(done);
        }
    }
}

fn topic(topic: &str) -> Topic {
    done(Topic::parse(topic))
}

fn pattern(pattern: &str) -> Pattern {
    done(Pattern::parse(pattern))
}

fn message(topic: &str, payload: &str) -> Message {
    Message::new(&self::topic(topic), payload.to_owned()).with_key("k")
}

/// Returns the next event. Panics if none arrives.
async fn next(subscription: &mut Subscription) -> Event {
    match tokio::time::timeout(Duration::from_secs(30), subscription.next()).await {
        Ok(Some(event)) => event,
        Ok(None) => panic!("the subscription has ended"),
        Err(_) => panic!("no event within 30 s"),
    }
}

/// Returns the next event, which must be a message.
async fn receive(subscription: &mut Subscription) -> Message {
    match next(subscription).await {
        Event::Message(message) => message,
        other => panic!("expected a message, got {other:?}"),
    }
}

/// Returns the payload of the next event, which must be a message.
async fn payload(subscription: &mut Subscription) -> String {
    String::from_utf8_lossy(receive(subscription).await.payload()).into_owned()
}

/// Expects the numbers from 0 in order, and no other event.
async fn expect_numbers(subscription: &mut Subscription, count: usize) {
    for n in 0..count {
        assert_eq!(payload(subscription).await, n.to_string());
    }
}
