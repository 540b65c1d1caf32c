//! Messages that the backend stores until they are acknowledged.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use pubsub::{
    Acks, Event, Memory, Options, Origin, Overflow, Position,
    backend::{Acknowledge, DeliveryBatch, Hub, MessageBuilder, Receipt, SubscriptionHook},
};

#[derive(Debug, Default)]
struct Log(Mutex<Vec<u64>>);

impl Acknowledge for Log {
    fn claim(&self, _position: u64) -> bool {
        true
    }

    fn acknowledge(&self, position: u64) {
        self.0.lock().unwrap().push(position);
    }
}

#[derive(Debug)]
struct Kept;

impl SubscriptionHook for Kept {
    fn position(&self) -> Option<Position> {
        None
    }

    fn advance(&mut self, _position: u64) {}
}

/// Messages that are dropped for lack of room are acknowledged automatically. Messages that a subscriber
/// holds are not.
#[test]
fn only_undelivered_messages_are_acknowledged_automatically() {
    for overflow in [Overflow::DropOldest, Overflow::DropNewest] {
        let hub = Hub::new("test");
        let log = Arc::new(Log::default());
        let options = Options::new().capacity(100).overflow(overflow).acks(Acks::Manual);
        let mut subscription = hub
            .subscribe(&"a".parse().unwrap(), &options, Some(Box::new(Kept)))
            .unwrap();

        let deliver = |position| {
            let receipt = Receipt {
                log: Some(log.clone()),
                position,
            };
            let message = MessageBuilder::new("a".parse().unwrap(), Bytes::new(), Origin::default());
            hub.try_deliver(message.receipt(receipt).build(), &mut DeliveryBatch::default())
                .unwrap();
        };

        (0..100).for_each(deliver);
        let Some(Event::Message(first)) = subscription.try_next() else {
            panic!("no message")
        };

        (100..150).for_each(deliver);
        let mut got = vec![first];
        while let Some(event) = subscription.try_next() {
            got.extend(event.message());
        }

        let lost = subscription.stats().lost as usize;
        let dropped = log.0.lock().unwrap().clone();
        assert!(
            lost > 0 && dropped.len() == lost,
            "{overflow}: {lost} lost, {dropped:?} acknowledged"
        );
        got.iter().for_each(pubsub::Message::ack);

        let mut all = log.0.lock().unwrap().clone();
        all.sort_unstable();
        assert_eq!(all, (0..150).collect::<Vec<_>>());
    }
}

#[test]
fn the_oldest_messages_of_a_full_group_are_acknowledged_when_they_are_dropped() {
    let hub = Hub::new("test");
    let log = Arc::new(Log::default());
    let options = Options::new()
        .group("g")
        .capacity(2)
        .overflow(Overflow::DropOldest);
    let _member = hub.subscribe(&"a".parse().unwrap(), &options, None).unwrap();

    for position in 0..5 {
        let log = Some(log.clone() as _);
        let message = MessageBuilder::new("a".parse().unwrap(), Bytes::new(), Origin::default());
        let message = message.receipt(Receipt { log, position }).build();
        hub.try_deliver(message, &mut DeliveryBatch::default()).unwrap();
    }

    assert_eq!(*log.0.lock().unwrap(), [0, 1, 2]);
}

/// A copy on another bus does not acknowledge the original message.
#[test]
fn a_message_that_is_passed_on_is_not_acknowledged_there() {
    let log = Arc::new(Log::default());
    let receipt = Receipt {
        log: Some(log.clone()),
        position: 1,
    };
    let origin = Origin {
        publisher: 1,
        sequence: 1,
    };

    let message = MessageBuilder::new("a".parse().unwrap(), Bytes::new(), origin)
        .receipt(receipt)
        .build();
    let bus = Memory::new();

    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let mut subscription = runtime
        .block_on(pubsub::Bus::subscribe(
            &bus,
            &"a".parse().unwrap(),
            Options::new(),
        ))
        .unwrap();

    bus.try_publish(message.clone()).unwrap();
    let Some(Event::Message(copy)) = subscription.try_next() else {
        panic!("no message")
    };

    copy.ack();
    assert_eq!((copy.origin(), log.0.lock().unwrap().len()), (origin, 0));
    message.ack();
    assert_eq!(log.0.lock().unwrap().len(), 1);
}
