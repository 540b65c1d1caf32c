//! Conformance tests that every bus backend must pass. Run them if you implement your own backend.
//!
//! Each test case takes a [`Fixture`] with two handles to a bus that nothing else uses. The case panics if the bus
//! violates the [contract](crate::Bus). The test setup must not lose messages in transit, and each event must
//! arrive within 30 s.

use std::{sync::Arc, time::Duration};

// `done` unwraps a result that must be `Ok`. `kind_of` returns the kind of an expected error.
use backends::conformance::{done, kind_of};

use crate::{DynBus, Event, Message, Options, Pattern, Result, Subscription, Topic, backend::Capability};

mod groups;
mod lifecycle;
mod messages;
mod overflow;
mod replay;
mod requests;
mod subscriptions;
mod wildcards;

/// The bus that a conformance test runs against.
#[derive(Clone, Debug)]
pub struct Fixture {
    bus: Arc<dyn DynBus>,
    /// A second publisher, which the backend cannot tell from one in another process.
    other: Arc<dyn DynBus>,
}

// Defines `Case`: a named test that takes a `Fixture`, and may need a `Capability`.
backends::conformance_case!(Fixture, Capability);

/// Returns all test cases.
#[must_use]
pub fn cases() -> Vec<Case> {
    let modules = [
        wildcards::cases,
        messages::cases,
        subscriptions::cases,
        overflow::cases,
        groups::cases,
        replay::cases,
        requests::cases,
        lifecycle::cases,
    ];

    modules.into_iter().flat_map(|list_cases| list_cases()).collect()
}

impl Fixture {
    /// Creates a fixture from two handles to the same bus.
    pub fn new(bus: Arc<dyn DynBus>, other: Arc<dyn DynBus>) -> Self {
        Self { bus, other }
    }

    async fn subscribe(&self, pattern: &str) -> Subscription {
        // The capacity is so large that no message is dropped for a slow subscriber.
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
        const BATCH_LEN: usize = 100;

        for start in (0..count).step_by(BATCH_LEN) {
            let end = count.min(start + BATCH_LEN);
            let batch = (start..end)
                .map(|number| message(topic, &number.to_string()))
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
async fn next_event(subscription: &mut Subscription) -> Event {
    match tokio::time::timeout(Duration::from_secs(30), subscription.next()).await {
        Ok(Some(event)) => event,
        Ok(None) => panic!("the subscription has ended"),
        Err(_) => panic!("no event within 30 s"),
    }
}

/// Returns the next event, which must be a message.
async fn next_message(subscription: &mut Subscription) -> Message {
    match next_event(subscription).await {
        Event::Message(message) => message,
        other => panic!("expected a message, got {other:?}"),
    }
}

/// Returns the payload of the next event, which must be a message.
async fn next_payload(subscription: &mut Subscription) -> String {
    String::from_utf8_lossy(next_message(subscription).await.payload()).into_owned()
}

/// Returns the number in a payload of [`Fixture::publish_numbers`].
fn number_in(message: &Message) -> u64 {
    let text = String::from_utf8_lossy(message.payload());
    text.parse()
        .unwrap_or_else(|error| panic!("{text:?} is no number: {error}"))
}

/// Lets a case run if a backend has a capability. Otherwise it is skipped, and `name` says what is missing.
fn require(is_supported: bool, name: &'static str) -> Result<(), &'static str> {
    if is_supported { Ok(()) } else { Err(name) }
}

/// Expects the numbers from 0 in order, and no other event.
async fn expect_numbers(subscription: &mut Subscription, count: usize) {
    for n in 0..count {
        assert_eq!(next_payload(subscription).await, n.to_string());
    }
}
