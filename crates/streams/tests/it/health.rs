//! When the health check of a consumer fails, and when it must not, on a paused clock.

use std::{future::pending, time::Duration};

use streams::{
    Backoff, Consumer, Delivery, ErrorKind, HandlerError, HandlerResult, Memory, Options, Record, Shaper,
    Stream, Time,
    shaper::{LocalPermits, Permits},
};
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

/// Lets time pass on a paused clock.
async fn pass(time: Duration) {
    let _ = timeout(time, pending::<()>()).await;
}

/// Checks the health every 7 s for this long.
async fn expect_healthy(consumer: &Consumer, time: Duration) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        pass(7 * SECOND).await;
        consumer.health().await.unwrap();
    }
}

async fn append(stream: &Memory, key: &str, payload: &'static str) {
    let record = Record::new(payload).with_key(key.to_owned());
    stream.append_one(record).await.unwrap();
}

/// Returns a stream with 100 records of different keys.
async fn backlog(payload: &'static str) -> Memory {
    let orders = Memory::new("orders");
    for key in 0..100 {
        append(&orders, &key.to_string(), payload).await;
    }
    orders
}

/// Does what the payload says.
async fn obey(delivery: Delivery) -> HandlerResult {
    match &delivery.payload()[..] {
        b"fail" => Err("the bank is down".into()),
        b"postpone" => Err(HandlerError::transient("429").with_retry_after(SECOND)),
        b"hang" => pending().await,
        b"postpone slowly" => {
            pass(SECOND).await;
            Err(HandlerError::transient("429").with_retry_after(SECOND))
        }
        b"fail slowly" => {
            pass(20 * SECOND).await;
            Err("the endpoint has timed out".into())
        }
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
        let error = consumer.health().await.unwrap_err();
        assert!(error.to_string().contains("the bank is down"), "{error}");
        orders.health().await.unwrap();

        // The next attempt comes within the longest pause.
        pass(6 * MINUTE).await;
        consumer.health().await.unwrap();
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
    let error = consumer.health().await.unwrap_err();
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
        consumer.health().await.unwrap_err();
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
        consumer.health().await.unwrap_err();
    };
    consumer.process_until(traffic, obey).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn records_that_were_given_up_do_not_add_to_later_failures() {
    let orders = Memory::new("orders");
    let options = Options::new()
        .retry(Backoff::times(2).first(20 * SECOND).max_delay(20 * SECOND))
        .dead_letters(Memory::new("dead"));
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();

    let traffic = async {
        append(&orders, "busy", "postpone").await;
        for key in ["a", "b", "c"] {
            append(&orders, key, "fail").await;
            pass(10 * SECOND).await;
            consumer.health().await.unwrap();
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

#[tokio::test(start_paused = true)]
async fn it_names_records_that_no_handler_takes() {
    let orders = Memory::new("orders");
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();
    pass(10 * MINUTE).await;
    append(&orders, "a", "succeed").await;
    expect_healthy(&consumer, 28 * SECOND).await;

    pass(3 * SECOND).await;
    let error = consumer.health().await.unwrap_err();
    assert!(error.to_string().contains("work is waiting"), "{error}");

    pass(4 * MINUTE).await;
    orders.health().await.unwrap();
    pass(MINUTE).await;
    let error = orders.health().await.unwrap_err();
    assert!(error.to_string().contains("no handler takes them"), "{error}");

    consumer.ack_all(&consumer.take(1).await.unwrap());
    consumer.health().await.unwrap();
    orders.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_exits_with_its_only_record_is_reported() {
    let orders = Memory::new("orders");
    append(&orders, "a", "succeed").await;
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();

    drop(consumer.take(1).await.unwrap());
    pass(2 * MINUTE).await;
    consumer.health().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn calls_that_hang_are_reported_once_they_exceed_their_ack_timeout() {
    for ack_timeout in [30 * SECOND, 128 * SECOND] {
        let orders = backlog("hang").await;
        let options = Options::new().parallel(2).ack_timeout(ack_timeout);
        let consumer = Consumer::join(&orders, "g", options).await.unwrap();

        let watch = async {
            expect_healthy(&consumer, ack_timeout - 2 * SECOND).await;
            for _ in 0..100 {
                pass(3 * SECOND).await;
                consumer.health().await.unwrap_err();
            }
            orders.health().await.unwrap();
        };
        let _ = consumer.process_until(watch, obey).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_behind_a_job_is_healthy_for_as_long_as_the_job_is_extended() {
    let orders = backlog("succeed").await;
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();
    let jobs = consumer.take(1).await.unwrap();
    for _ in 0..10 {
        assert!(consumer.extend(&jobs[0]));
        expect_healthy(&consumer, 28 * SECOND).await;
    }

    pass(3 * SECOND).await;
    consumer.health().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_long_ack_timeout_hides_neither_failures_nor_dropped_records() {
    let options = || Options::new().ack_timeout(HOUR);
    let orders = backlog("fail slowly").await;
    let failing = Consumer::join(&orders, "failing", options()).await.unwrap();
    let dropping = Consumer::join(&orders, "dropping", options()).await.unwrap();
    drop(dropping.take(1).await.unwrap());

    let watch = async {
        pass(41 * SECOND).await;
        failing.health().await.unwrap_err();
        dropping.health().await.unwrap_err();
    };
    let _ = failing.process_until(watch, obey).await;
}

#[tokio::test(start_paused = true)]
async fn a_backlog_that_the_handler_keeps_postponing_is_no_failure() {
    let orders = backlog("postpone slowly").await;
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();
    let watch = expect_healthy(&consumer, 5 * MINUTE);
    consumer.process_until(watch, obey).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn bad_keys_that_wait_for_each_other_are_no_outage() {
    let hooks = Memory::new("hooks");
    let options = Options::new().retry(Backoff::times(100).first(SECOND).max_delay(SECOND));
    let consumer = Consumer::join(&hooks, "g", options).await.unwrap();

    let traffic = async {
        for gone in ["gone1", "gone1", "gone2", "gone3"] {
            append(&hooks, gone, "fail slowly").await;
        }
        pass(3 * MINUTE).await;
        consumer.health().await.unwrap_err();

        append(&hooks, "up", "succeed").await;
        pass(2 * MINUTE).await;
        expect_healthy(&consumer, 10 * MINUTE).await;
    };
    let _ = consumer.process_until(traffic, obey).await;
}

#[tokio::test(start_paused = true)]
async fn records_may_wait_for_the_rate_of_a_shaper_but_not_for_one_that_hangs() {
    #[derive(Debug)]
    struct Silent;

    impl Permits for Silent {
        async fn lease(&self, _: Duration) -> streams::Result<(Time, Time)> {
            pending().await
        }
    }

    let mails = Memory::new("mails");
    mails.append(vec![Record::new("hello"); 10]).await.all().unwrap();
    let join = async |group| Consumer::join(&mails, group, Options::new()).await.unwrap();
    let slow = Shaper::start(join("slow").await, LocalPermits::default(), HOUR, |_, _| true).unwrap();
    let stuck = Shaper::start(join("stuck").await, Silent, HOUR, |_, _| true).unwrap();

    expect_healthy(slow.consumer(), 2 * MINUTE).await;
    stuck.consumer().health().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_full_buffer_that_drains_after_a_crash_is_no_failure() {
    let uploads = Memory::new("uploads");
    uploads
        .append(vec![Record::new(vec![0; 1_000]); 100])
        .await
        .all()
        .unwrap();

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
