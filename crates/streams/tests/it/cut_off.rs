//! What `Consumer::process` does with running handlers when its lease ends.

use std::{cell::RefCell, time::Duration};

use streams::{Backoff, Consumer, Delivery, Memory, Options, Record, Stats, Stream};

use crate::link::{Link, pass};

const SECOND: Duration = Duration::from_secs(1);

/// Handles `record` for 20 s with one attempt, while the only consumer is cut off `outages` times for `outage`. Returns
/// the number of each attempt that has begun.
async fn attempts_across(record: Record, outages: u32, outage: Duration) -> (Vec<u32>, Stats) {
    let link = Link::to(&Memory::new("orders"));
    link.append_one(record).await.unwrap();
    let consumer = Consumer::join(&link, "g", Options::new().retry(Backoff::times(1)));
    let consumer = consumer.await.unwrap();

    let attempts = RefCell::new(Vec::new());
    let handle = async |delivery: Delivery| {
        attempts.borrow_mut().push(delivery.attempt());
        pass(20 * SECOND).await;
        Ok(())
    };
    let network = async {
        for _ in 0..outages {
            pass(2 * SECOND).await;
            link.faults(|faults| faults.is_down = true);
            pass(outage).await;
            link.faults(|faults| faults.is_down = false);
        }
        pass(30 * SECOND).await;
    };

    consumer.process_until(network, handle).await.unwrap();
    (attempts.take(), consumer.stats())
}

fn keyed() -> Record {
    Record::new("paid").with_key("order-7")
}

#[tokio::test(start_paused = true)]
async fn a_handler_with_a_key_starts_over_without_using_an_attempt() {
    let (attempts, stats) = attempts_across(keyed(), 7, 6 * SECOND).await;

    // The second number tells a handler that the work may have begun.
    assert_eq!(attempts, [1, 2, 2, 2, 2, 2, 2, 2]);
    assert_eq!((stats.acked, stats.failed, stats.dead), (1, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn it_outlasts_an_outage_that_is_shorter_than_the_lease() {
    let (attempts, stats) = attempts_across(keyed(), 1, 2 * SECOND).await;
    assert_eq!((attempts, stats.acked), (vec![1], 1));
}

#[tokio::test(start_paused = true)]
async fn a_handler_without_a_key_outlasts_any_outage() {
    let (attempts, stats) = attempts_across(Record::new("paid"), 1, 60 * SECOND).await;
    assert_eq!((attempts, stats.acked), (vec![1], 1));
}

#[tokio::test(start_paused = true)]
async fn a_handler_goes_on_after_the_process_was_stalled_for_longer_than_the_lease() {
    let orders = Memory::new("orders");
    orders.append_one(keyed()).await.unwrap();
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();

    let handle = async |_| {
        for _ in 0..3 {
            // The clock jumps while no task runs, as it does when a handler blocks the thread.
            tokio::time::advance(6 * SECOND).await;
        }
        pass(10 * SECOND).await;
        Ok(())
    };
    consumer.process_until(pass(60 * SECOND), handle).await.unwrap();

    let stats = consumer.stats();
    assert_eq!((stats.delivered, stats.acked), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_has_acknowledged_its_record_runs_to_its_end() {
    let orders = Memory::new("orders");
    orders.append_one(keyed()).await.unwrap();
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();

    let has_ended = RefCell::new(false);
    let handle = async |delivery: Delivery| {
        pass(SECOND).await;
        consumer.ack(&delivery);
        pass(20 * SECOND).await;
        has_ended.replace(true);
        Ok(())
    };
    consumer.process_until(pass(30 * SECOND), handle).await.unwrap();
    assert!(has_ended.take());
}
