//! When the health check of a consumer fails, and when it must not, on a paused clock.

use std::{future::pending, time::Duration};

use streams::{Consumer, Delivery, ErrorKind, HandlerError, HandlerResult, Memory, Options, Record, Stream};
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// Lets time pass on a paused clock.
async fn pass(time: Duration) {
    let _ = timeout(time, pending::<()>()).await;
}

/// Checks the health every 7 s for this long.
async fn expect_healthy(consumer: &Consumer, time: Duration) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        pass(7 * SECOND).await;
        consumer.health().unwrap();
    }
}

async fn append(stream: &Memory, key: &str, payload: &'static str) {
    let record = Record::new(payload).with_key(key.to_owned());
    stream.append_one(record).await.unwrap();
}

/// Does what the payload says.
async fn obey(delivery: Delivery) -> HandlerResult {
    match &delivery.payload()[..] {
        b"fail" => Err("the bank is down".into()),
        b"postpone" => Err(HandlerError::transient("429").with_retry_after(SECOND)),
        b"hang" => pending().await,
        _ => Ok(()),
    }
}

#[tokio::test(start_paused = true)]
async fn it_has_the_error_with_which_every_attempt_fails_until_one_succeeds() {
    let orders = Memory::new("orders");
    orders.append_one(Record::new("paid")).await.unwrap();
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();

    let start = Instant::now();
    let handle = async |_| {
        if start.elapsed() < 2 * MINUTE {
            return Err("the bank is down".into());
        }
        Ok(())
    };

    let watch = async {
        expect_healthy(&consumer, 28 * SECOND).await;
        pass(MINUTE).await;
        let error = consumer.health().unwrap_err();
        assert!(error.to_string().contains("the bank is down"), "{error}");
        orders.health().await.unwrap();

        pass(2 * MINUTE).await;
        consumer.health().unwrap();
    };
    consumer.process_until(watch, handle).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn timeouts_count_as_failures() {
    let orders = Memory::new("orders");
    append(&orders, "a", "hang").await;
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();

    // No outcome is reported for these deliveries.
    for _ in 0..3 {
        drop(consumer.take(1).await.unwrap());
    }
    let error = consumer.health().unwrap_err();
    assert!(error.to_string().contains("no answer within the time"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn keys_that_fail_while_others_succeed_are_no_outage_and_hide_none() {
    let hooks = Memory::new("hooks");
    let consumer = Consumer::join(&hooks, "g", Options::new()).await.unwrap();

    let traffic = async {
        for gone in ["gone1", "gone2", "gone3"] {
            append(&hooks, "up", "succeed").await;
            append(&hooks, gone, "fail").await;
            expect_healthy(&consumer, 6 * MINUTE).await;
        }

        append(&hooks, "up", "fail").await;
        pass(2 * MINUTE).await;
        consumer.health().unwrap_err();
    };
    consumer.process_until(traffic, obey).await.unwrap();
}

/// Most keys already wait for a retry when the last attempt succeeds.
#[tokio::test(start_paused = true)]
async fn an_outage_that_begins_gradually_is_reported() {
    let orders = Memory::new("orders");
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();

    let traffic = async {
        for (key, payload) in [("a", "fail"), ("b", "fail"), ("c", "succeed")] {
            append(&orders, key, payload).await;
            pass(5 * SECOND).await;
        }
        pass(2 * MINUTE).await;
        consumer.health().unwrap_err();
    };
    consumer.process_until(traffic, obey).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn records_that_were_given_up_do_not_add_to_later_failures() {
    let orders = Memory::new("orders");
    let options = Options::new()
        .attempts(2)
        .retry_backoff(20 * SECOND, 20 * SECOND)
        .dead_letters(Memory::new("dead"));
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();

    let traffic = async {
        append(&orders, "busy", "postpone").await;
        for key in ["a", "b", "c"] {
            append(&orders, key, "fail").await;
            pass(10 * SECOND).await;
            consumer.health().unwrap();
            pass(MINUTE).await;
        }
    };
    consumer.process_until(traffic, obey).await.unwrap();
    assert_eq!(consumer.stats().dead, 3);
}

#[tokio::test(start_paused = true)]
async fn postponed_and_running_records_are_no_failures() {
    let orders = Memory::new("orders");
    for (key, payload) in [("a", "postpone"), ("b", "postpone"), ("c", "hang")] {
        append(&orders, key, payload).await;
    }

    let options = Options::new().parallel(2).ack_timeout(HOUR);
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();
    let watch = expect_healthy(&consumer, 10 * MINUTE);
    let closed = consumer.process_until(watch, obey).await;
    assert_eq!(closed.unwrap_err().kind(), ErrorKind::Timeout);
}

/// For example, a job that takes its records once an hour.
#[tokio::test(start_paused = true)]
async fn records_that_wait_for_a_handler_are_no_failure() {
    let orders = Memory::new("orders");
    append(&orders, "a", "succeed").await;
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();

    expect_healthy(&consumer, 10 * MINUTE).await;
    orders.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_full_buffer_that_drains_after_a_crash_is_no_failure() {
    let uploads = Memory::new("uploads");
    uploads.append(vec![Record::new(vec![0; 1_000]); 100]).await;

    let first = Consumer::join(&uploads, "g", Options::new()).await.unwrap();
    drop(first.take(100).await.unwrap());
    first.abandon();

    let options = Options::new().max_buffered_bytes(1_000);
    let consumer = Consumer::join(&uploads, "g", options).await.unwrap();
    for _ in 0..100 {
        let taken = consumer.take(1).await.unwrap();
        pass(SECOND).await;
        uploads.health().await.unwrap();
        consumer.ack_all(&taken);
    }
}

#[tokio::test(start_paused = true)]
async fn it_names_a_buffer_that_blocked_keys_have_filled() {
    let orders = Memory::new("orders");
    for key in 0..20 {
        append(&orders, &key.to_string(), "paid").await;
    }
    let options = Options::new().prefetch(10).max_buffered(10);
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();

    let mut taken = Vec::new();
    while taken.len() < 10 {
        taken.extend(consumer.take(10).await.unwrap());
    }
    orders.health().await.unwrap();
    for delivery in &taken {
        consumer.retry_after(delivery, HOUR);
    }

    let error = orders.health().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Overloaded);
    assert!(
        error
            .to_string()
            .contains("group g is stalled: its buffer is full"),
        "{error}"
    );
}
