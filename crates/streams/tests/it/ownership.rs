//! Races for leases, partitions and acknowledgements. Each test forces its interleaving on a paused clock.

use std::time::Duration;

use streams::{
    Consumer, Delivery, ErrorKind, Memory, Options, Record, Stream,
    backend::{Attempts, FetchRequest},
};
use tokio::time::timeout;

use crate::link::{Link, pass};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

/// A stream with one record in each of its two partitions.
async fn orders() -> Memory {
    let orders = Memory::with_capacity("orders", 2, 100);
    let first = orders.append_one(Record::new("paid")).await.unwrap();
    let second = orders.append_one(Record::new("paid")).await.unwrap();
    assert_ne!(first.partition, second.partition);
    orders
}

/// A consumer that holds both records of `orders`.
async fn holder(orders: &Memory) -> (Link, Consumer, Vec<Delivery>) {
    let link = Link::to(orders);
    let consumer = Consumer::join(&link, "g", Options::new().ack_timeout(HOUR))
        .await
        .unwrap();
    let held = consumer.take(2).await.unwrap();
    assert_eq!(held.len(), 2);
    (link, consumer, held)
}

#[tokio::test(start_paused = true)]
async fn work_stops_nine_tenths_of_a_lease_after_the_heartbeat_was_sent() {
    let link = Link::to(&orders().await);
    link.faults(|faults| faults.heartbeat_delay = 5 * SECOND);
    let consumer = Consumer::join(&link, "g", Options::new().lease(10 * SECOND))
        .await
        .unwrap();

    // The first heartbeat is answered late, and the second never.
    pass(SECOND).await;
    link.faults(|faults| faults.heartbeat_delay = HOUR);

    pass(Duration::from_millis(7_900)).await;
    let held = consumer.try_take(1).remove(0);
    assert!(consumer.may_handle(&held).await);

    pass(Duration::from_millis(200)).await;
    assert!(consumer.try_take(1).is_empty());
    timeout(SECOND, consumer.may_handle(&held)).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_flush_and_a_handover_wait_for_acknowledgements_that_the_backend_rejects() {
    let orders = orders().await;
    let (link, first, held) = holder(&orders).await;
    link.faults(|faults| faults.rejects_acks = true);
    first.ack_all(&held);

    let second = Consumer::join(&orders, "g", Options::new()).await.unwrap();
    timeout(20 * SECOND, first.flush()).await.unwrap_err();

    link.faults(|faults| faults.rejects_acks = false);
    first.flush().await.unwrap();
    timeout(20 * SECOND, second.take(1)).await.unwrap_err();
    assert_eq!(orders.waiting("g").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn close_reports_acknowledgements_that_the_backend_rejects() {
    let (link, consumer, held) = holder(&orders().await).await;
    link.faults(|faults| faults.rejects_acks = true);
    consumer.ack_all(&held);

    assert_eq!(consumer.close().await.unwrap_err().kind(), ErrorKind::Timeout);
}

#[tokio::test(start_paused = true)]
async fn a_handover_waits_for_an_acknowledgement_that_arrives_during_an_exchange() {
    let orders = orders().await;
    let (link, first, held) = holder(&orders).await;

    // An exchange takes longer than the time between two heartbeats, so one is always in progress.
    link.faults(|faults| faults.exchange_delay = 2 * SECOND);
    let second = Consumer::join(&orders, "g", Options::new()).await.unwrap();
    pass(Duration::from_millis(10_100)).await;

    assert_eq!(first.ack_all(&held), 2);
    timeout(20 * SECOND, second.take(1)).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_record_that_is_fetched_again_while_it_is_handled_or_acknowledged_is_not_delivered_twice() {
    let (link, consumer, held) = holder(&orders().await).await;

    link.faults(|faults| faults.redelivers_once = true);
    timeout(5 * SECOND, consumer.take(1)).await.unwrap_err();

    link.faults(|faults| faults.redelivers_once = true);
    consumer.ack_all(&held);
    timeout(5 * SECOND, consumer.take(1)).await.unwrap_err();
    assert!(!link.faults(|faults| faults.redelivers_once));
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_replaced_reads_nothing_and_stores_no_attempts() {
    let orders = orders().await;
    let fetch = FetchRequest {
        max_entries: 10,
        ..FetchRequest::default()
    };

    let mut former = orders.join("g", SECOND).await.unwrap();
    former.heartbeat(&[]).await.unwrap();
    let id = former.fetch(&fetch).await.unwrap().entries[0].id;

    pass(2 * SECOND).await;
    let mut successor = orders.join("g", HOUR).await.unwrap();
    successor.heartbeat(&[]).await.unwrap();
    let inherited = successor.attempts(id);

    former.save_attempts(&[(id, Attempts::default())]);
    assert_eq!(former.fetch(&fetch).await.unwrap().entries, []);
    assert_eq!(successor.fetch(&fetch).await.unwrap().entries.len(), 2);
    assert_eq!(successor.attempts(id), inherited);
}
