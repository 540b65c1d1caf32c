//! Subscribers, topics and requests that have come and gone leave no memory behind.

#[path = "../../../backends/tests/shared/heap.rs"]
mod heap;

use std::{
    pin::pin,
    task::{Context, Waker},
    time::Duration,
};

use heap::assert_no_leak;
use pubsub::{Bus, ErrorKind, Memory, Message, Options, Overflow, Requester, Subscription};

async fn subscribe(bus: &Memory, pattern: &str, options: Options) -> Subscription {
    bus.subscribe(&pattern.parse().unwrap(), options).await.unwrap()
}

fn message(topic: &str) -> Message {
    Message::new(&topic.parse().unwrap(), "")
}

#[tokio::test]
async fn subscribers_with_patterns_of_their_own() {
    let bus = Memory::new();

    assert_no_leak(async |user| {
        let _all = subscribe(&bus, &format!("users.{user}.*.>"), Options::new()).await;
        let _group = subscribe(&bus, &format!("*.{user}.mail"), Options::new().group("g")).await;
    })
    .await;
}

#[tokio::test]
async fn subscribers_that_waited_beside_one_that_stays() {
    for options in [Options::new(), Options::new().group("g")] {
        let bus = Memory::new();
        let _stays = subscribe(&bus, "a", options.clone()).await;

        assert_no_leak(async |_| {
            let mut leaves = subscribe(&bus, "a", options.clone()).await;
            let next = pin!(leaves.next());
            assert!(next.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        })
        .await;
    }
}

#[tokio::test]
async fn topics_and_keys_whose_messages_were_read_or_dropped() {
    for overflow in [Overflow::DropOldest, Overflow::Conflate] {
        let bus = Memory::new();
        let options = Options::new().capacity(8).overflow(overflow);
        let mut reads = subscribe(&bus, "users.*", options.clone()).await;
        let _stalls = subscribe(&bus, "users.*", options).await;

        assert_no_leak(async |user| {
            let message = message(&format!("users.{user:04}"));
            bus.try_publish(message.with_key(user.to_string())).unwrap();
            assert!(reads.try_next().is_some());
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn requests_without_a_reply_and_their_requesters() {
    let bus = Memory::new();
    let stays = Requester::new(bus.clone()).await.unwrap();

    assert_no_leak(async |_| {
        let _leaves = Requester::new(bus.clone()).await.unwrap();
        let reply = stays.request(message("a"), Duration::from_secs(1)).await;
        assert_eq!(reply.unwrap_err().kind(), ErrorKind::Timeout);
    })
    .await;
}
