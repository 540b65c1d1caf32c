//! Batches of messages.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
};

use pubsub::{
    Message, Options, Overflow,
    backend::{DeliveryBatch, Hub},
};

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// With little room, the rest of the batch might fill it before the subscription reads.
#[test]
fn a_waiting_subscriber_is_woken_once_per_batch_or_at_once_if_room_is_short() {
    for overflow in [Overflow::DropOldest, Overflow::DropNewest, Overflow::Block] {
        for (capacity, at_once) in [(32, true), (1024, false)] {
            let hub = Hub::new("test");
            let options = Options::new().capacity(capacity).overflow(overflow);
            let mut subscription = hub.subscribe(&"a".parse().unwrap(), &options, None).unwrap();
            let woken = Arc::new(Woken::default());
            let waker = Waker::from(Arc::clone(&woken));

            assert!(
                pin!(subscription.next())
                    .poll(&mut Context::from_waker(&waker))
                    .is_pending()
            );

            let mut batch = DeliveryBatch::default();
            hub.try_deliver(Message::new(&"a".parse().unwrap(), ""), &mut batch)
                .unwrap();
            assert_eq!(woken.0.load(Ordering::Relaxed), at_once, "{overflow}, {capacity}");
            drop(batch);
            assert!(woken.0.load(Ordering::Relaxed), "{overflow}, {capacity}");
        }
    }
}
