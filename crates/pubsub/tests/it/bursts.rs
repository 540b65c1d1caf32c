//! A burst of publishes in memory lets the subscribers run.

use std::{
    assert_matches, iter,
    pin::pin,
    task::{Context, Waker},
};

use pubsub::{Bus, Event, Memory, Message, Options, Subscription};
use tokio::task::yield_now;

const BURST: usize = 5_000;

fn message() -> Message {
    Message::new(&"a".parse().unwrap(), "")
}

async fn subscribe(bus: &Memory) -> Subscription {
    bus.subscribe(&"a".parse().unwrap(), Options::new())
        .await
        .unwrap()
}

#[tokio::test]
async fn an_idle_subscriber_on_the_same_thread_loses_nothing() {
    for is_one_batch in [false, true] {
        let bus = Memory::new();
        let mut subscription = subscribe(&bus).await;
        let subscriber = tokio::spawn(async move {
            while subscription.next().await.is_some() {}
            subscription.stats()
        });
        yield_now().await;

        if is_one_batch {
            bus.publish_batch(vec![message(); BURST]).await.all().unwrap();
        } else {
            for _ in 0..BURST {
                bus.publish(message()).await.unwrap();
            }
        }
        bus.close().await.unwrap();

        let stats = subscriber.await.unwrap();
        assert_eq!((stats.delivered, stats.lost), (BURST as u64, 0));
    }
}

#[tokio::test]
async fn a_stalled_subscriber_holds_up_no_publisher() {
    let bus = Memory::new();
    let mut stalled = subscribe(&bus).await;

    bus.publish_batch(vec![message(); BURST]).await.all().unwrap();
    assert_matches!(stalled.next().await, Some(Event::Lagged(3_976)));
}

#[tokio::test]
async fn a_publish_that_is_dropped_while_it_yields_has_published_nothing() {
    let bus = Memory::new();
    let mut subscription = subscribe(&bus).await;

    let mut context = Context::from_waker(Waker::noop());
    let calls = (0..1_000).map(|_| pin!(bus.publish(message())).poll(&mut context));
    let published = calls.filter(std::task::Poll::is_ready).count();

    assert!(published < 1_000, "no call has yielded");
    assert_eq!(iter::from_fn(|| subscription.try_next()).count(), published);
}
