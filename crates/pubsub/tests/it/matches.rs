//! Deliveries of topics whose match a thread remembers.

use std::{
    cell::OnceCell,
    pin::pin,
    sync::{Arc, mpsc},
    task::{Context, Wake, Waker},
    thread,
};

use bytes::Bytes;
use pubsub::{
    Event, Message, Options, Overflow, Subscription,
    backend::{DeliveryBatch, Hub},
};

const CHANGES: usize = 2_000;

fn deliver(hub: &Hub, topic: &str, payload: impl Into<Bytes>) {
    hub.try_deliver(
        Message::new(&topic.parse().unwrap(), payload),
        &mut DeliveryBatch::default(),
    )
    .unwrap();
}

fn subscribe(hub: &Hub, pattern: &str) -> Subscription {
    hub.subscribe(&pattern.parse().unwrap(), &Options::new(), None)
        .unwrap()
}

fn payloads(subscription: &mut Subscription) -> Vec<String> {
    let payload = |event| match event {
        Event::Message(message) => String::from_utf8(message.payload().to_vec()).unwrap(),
        event => format!("{event:?}"),
    };

    std::iter::from_fn(|| subscription.try_next())
        .map(payload)
        .collect()
}

#[test]
fn a_publisher_sees_patterns_that_another_thread_adds_and_removes_between_two_messages() {
    let hub = Hub::new("test");
    let (tell, told) = mpsc::sync_channel::<usize>(1);
    let (confirm, confirmed) = mpsc::sync_channel(1);

    thread::scope(|scope| {
        let hub = &hub;
        scope.spawn(move || {
            for number in told {
                deliver(hub, "a.b", number.to_string());
                confirm.send(()).unwrap();
            }
        });

        let publish = |number| {
            tell.send(number).unwrap();
            confirmed.recv().unwrap();
        };

        let mut before = subscribe(hub, "a.b");
        for number in 0..CHANGES {
            let mut subscription = subscribe(hub, ["a.*", "a.>", ">"][number % 3]);
            publish(number);
            assert_eq!(payloads(&mut subscription), [number.to_string()]);
            assert_eq!(payloads(&mut before), [number.to_string()]);
            before = subscription;
        }

        drop(tell);
    });
}

#[test]
fn equal_topics_of_two_buses_and_many_topics_of_one_are_told_apart() {
    let hubs = [Hub::new("test"), Hub::new("test")];
    let topics: Vec<_> = (0..1_000).map(|number| format!("a.{number}")).collect();
    let mut subscriptions: Vec<_> = topics
        .iter()
        .map(|topic| hubs.each_ref().map(|hub| subscribe(hub, topic)))
        .collect();

    for round in ["first", "second"] {
        for topic in &topics {
            for (number, hub) in hubs.iter().enumerate() {
                deliver(hub, topic, format!("{round} {topic} {number}"));
            }
        }

        for (topic, subscriptions) in topics.iter().zip(&mut subscriptions) {
            for (number, subscription) in subscriptions.iter_mut().enumerate() {
                assert_eq!(payloads(subscription), [format!("{round} {topic} {number}")]);
            }
        }
    }
}

#[test]
fn the_messages_of_a_subscription_are_freed_when_it_ends() {
    struct Payload(Arc<[u8]>);

    impl AsRef<[u8]> for Payload {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    for overflow in [
        Overflow::DropOldest,
        Overflow::DropNewest,
        Overflow::Conflate,
        Overflow::Disconnect,
    ] {
        let hub = Hub::new("test");
        let used = Arc::from([0; 8]);
        let options = Options::new().capacity(2).overflow(overflow);
        let subscription = hub.subscribe(&"a".parse().unwrap(), &options, None).unwrap();

        for _ in 0..4 {
            deliver(&hub, "a", Bytes::from_owner(Payload(Arc::clone(&used))));
        }

        assert!(Arc::strong_count(&used) > 1);
        drop(subscription);
        assert_eq!(Arc::strong_count(&used), 1, "{overflow}");
    }
}

#[test]
fn a_waker_may_publish_the_topic_that_woke_it() {
    struct Answer(Hub);

    impl Wake for Answer {
        fn wake(self: Arc<Self>) {
            deliver(&self.0, "a", "answer");
        }
    }

    let answer = Arc::new(Answer(Hub::new("test")));
    let options = Options::new().capacity(8);
    let mut subscription = answer.0.subscribe(&"a".parse().unwrap(), &options, None).unwrap();
    let waker = Waker::from(Arc::clone(&answer));

    assert!(
        pin!(subscription.next())
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
    );

    deliver(&answer.0, "a", "question");
    deliver(&answer.0, "a", "end");
    assert_eq!(payloads(&mut subscription), ["question", "answer", "end"]);
}

#[test]
fn a_thread_may_publish_while_it_ends() {
    struct Farewell(Arc<Hub>);

    impl Drop for Farewell {
        fn drop(&mut self) {
            deliver(&self.0, "a", "farewell");
        }
    }

    thread_local! {
        static FAREWELL: OnceCell<Farewell> = const { OnceCell::new() };
    }

    let hub = Arc::new(Hub::new("test"));
    let mut subscription = subscribe(&hub, "a");
    let publisher = Arc::clone(&hub);

    let publishing = thread::spawn(move || {
        // Values of a thread are dropped in reverse order, so this one outlives those of the bus.
        FAREWELL.with(|farewell| farewell.set(Farewell(Arc::clone(&publisher))).is_ok());
        deliver(&publisher, "a", "greeting");
    });

    publishing.join().unwrap();
    assert_eq!(payloads(&mut subscription), ["greeting", "farewell"]);
}
