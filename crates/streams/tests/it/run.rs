//! The loop of a service, `Consumer::process`.

use std::{
    collections::HashMap,
    fmt,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use streams::{
    Backoff, Consumer, DeadLetters, Delivery, Error, ErrorKind, HandlerError, Memory, Options, Origin,
    Record, RetryClass, Stream,
};
use tokio::{
    sync::{Barrier, Notify},
    time::{Instant, timeout},
};

/// Lets time pass on a paused clock.
async fn pass(seconds: u64) {
    let _ = timeout(Duration::from_secs(seconds), pending::<()>()).await;
}

fn order(key: &str) -> Record {
    Record::new(key.to_owned()).with_key(key.to_owned())
}

#[tokio::test(start_paused = true)]
async fn each_record_is_acknowledged_or_retried_until_it_is_a_dead_letter() {
    let orders = Memory::new("orders");
    let dead = Memory::new("dead");

    for key in ["good", "flaky", "bad", "panic", "slow"] {
        orders.append_one(order(key)).await.unwrap();
    }

    let options = Options::new()
        .retry(Backoff::times(3))
        .ack_timeout(Duration::from_secs(2))
        .dead_letters(dead.clone());
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();
    let attempts = Mutex::new(HashMap::<String, u32>::new());
    let done = Notify::new();

    let handle = |delivery: Delivery| {
        let attempts = &attempts;
        let done = &done;

        async move {
            let key = String::from_utf8_lossy(delivery.key().unwrap()).into_owned();
            *attempts.lock().entry(key.clone()).or_default() += 1;

            match &*key {
                "bad" => return Err("no such customer".into()),
                "flaky" if delivery.attempt() == 1 => return Err("busy".into()),
                "panic" => panic!("a fault of the handler"),
                "slow" => pending().await,
                _ => {}
            }

            done.notify_one();
            Ok(())
        }
    };

    let stop = async {
        while dead.waiting("g").await.unwrap() < 3 || orders.waiting("g").await.unwrap() > 0 {
            tokio::task::yield_now().await;
            tokio::time::advance(Duration::from_millis(10)).await;
        }
    };

    consumer.process_until(stop, handle).await.unwrap();
    let expected = [("good", 1), ("flaky", 2), ("bad", 3), ("panic", 3), ("slow", 3)];
    assert_eq!(
        *attempts.lock(),
        expected.map(|(key, count)| (key.to_owned(), count)).into()
    );

    let letters = Consumer::join(&dead, "g", Options::new())
        .await
        .unwrap()
        .take(3)
        .await
        .unwrap();

    let reasons: HashMap<_, _> = letters
        .iter()
        .map(|letter| {
            (
                letter.key().unwrap().to_vec(),
                Origin::of(letter.record()).unwrap().reason,
            )
        })
        .collect();

    assert_eq!(reasons[&b"bad"[..]], "no such customer");
    assert_eq!(
        reasons[&b"panic"[..]],
        "the handler panicked: a fault of the handler"
    );
}

/// A deployment repeats nothing: what has begun is finished, and nothing else begins.
#[tokio::test]
async fn a_consumer_that_stops_finishes_what_it_handles() {
    let orders = Memory::new("orders");
    for n in 0..10 {
        orders.append_one(order(&n.to_string())).await.unwrap();
    }

    let consumer = Consumer::join(&orders, "g", Options::new().parallel(3))
        .await
        .unwrap();

    // The three that are handled at the same time, and the caller, who stops the consumer.
    let begun = Barrier::new(4);
    let resume = Barrier::new(4);
    let count = AtomicU32::new(0);
    let begun = &begun;
    let resume = &resume;
    let count = &count;

    let run = consumer.process_until(begun.wait(), |_| async move {
        count.fetch_add(1, Relaxed);
        begun.wait().await;
        resume.wait().await;
        Ok(())
    });

    let (ended, _) = tokio::join!(run, resume.wait());
    ended.unwrap();
    assert_eq!((count.load(Relaxed), orders.waiting("g").await.unwrap()), (3, 7));
}

#[tokio::test(start_paused = true)]
async fn orderly_stops_give_up_no_long_job_but_crashes_and_drops_do() {
    for (ending, expected_attempts) in [
        ("close", &[1, 2, 2, 2, 2, 2, 2][..]),
        ("close and drop", &[1, 2, 2, 2, 2, 2, 2]),
        ("drop", &[1, 2, 3]),
        ("crash", &[1, 2, 3]),
    ] {
        let jobs = Memory::new("jobs");
        jobs.append_one(order("convert")).await.unwrap();
        let options = Options::new()
            .retry(Backoff::times(3))
            .dead_letters(Memory::new("dead"));
        let attempts = Mutex::new(Vec::new());
        let convert = async |delivery: Delivery| {
            attempts.lock().push(delivery.attempt());
            pending().await
        };

        for _ in 0..7 {
            let consumer = Consumer::join(&jobs, "g", options.clone()).await.unwrap();
            // The stop begins after 10 s, and waits for the handler for another 5 s.
            let seconds = match ending {
                "close" => 20,
                "close and drop" => 12,
                _ => 9,
            };
            let run = consumer.process_until(pass(10), &convert);
            let _ = timeout(Duration::from_secs(seconds), run).await;

            if ending == "crash" {
                consumer.abandon();
            }
        }

        assert_eq!(*attempts.lock(), expected_attempts, "{ending}");
        let is_kept = jobs.waiting("g").await.unwrap() == 1;
        assert_eq!(is_kept, ending.starts_with("close"), "{ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_orderly_stop_erases_no_crash() {
    let jobs = Memory::new("jobs");
    jobs.append_one(order("convert")).await.unwrap();
    let options = Options::new()
        .retry(Backoff::times(2))
        .dead_letters(Memory::new("dead"));

    for (attempt, is_crash) in [(1, true), (2, false), (2, true)] {
        let consumer = Consumer::join(&jobs, "g", options.clone()).await.unwrap();
        let taken = timeout(Duration::from_secs(10), consumer.take(1)).await;
        assert_eq!(taken.unwrap().unwrap()[0].attempt(), attempt);
        if is_crash {
            consumer.abandon();
        } else {
            consumer.close().await.unwrap_err();
        }
    }

    let last = Consumer::join(&jobs, "g", options).await.unwrap();
    pass(10).await;
    assert_eq!(last.stats().dead, 1);
}

/// The batch is larger than the default limit of the buffer. A limit that was set covers it.
#[tokio::test(start_paused = true)]
async fn a_loop_may_collect_a_batch_of_any_size() {
    let upload = Record::new(vec![0; 1 << 20]);

    for (options, is_complete) in [
        (Options::new(), true),
        (Options::new().max_buffered_bytes(128 << 20), false),
    ] {
        let uploads = Memory::new("uploads");
        uploads.append(vec![upload.clone(); 300]).await.all().unwrap();
        let consumer = Consumer::join(&uploads, "g", options.prefetch(16)).await.unwrap();

        let mut batch = Vec::new();
        let collect = async {
            while batch.len() < 300 {
                batch.extend(consumer.take(300).await.unwrap());
            }
        };
        assert_eq!(
            timeout(Duration::from_secs(10), collect).await.is_ok(),
            is_complete
        );
    }
}

/// Records that have failed together must not all come again at the same moment.
#[tokio::test(start_paused = true)]
async fn the_pauses_after_fail_have_jitter() {
    let orders = Memory::new("orders");
    orders
        .append((0..20).map(|number| order(&number.to_string())).collect())
        .await
        .all()
        .unwrap();
    let options = Options::new().retry(
        Backoff::times(100)
            .first(Duration::from_secs(100))
            .max_delay(Duration::from_secs(1_000)),
    );
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();

    let start = Instant::now();
    for _ in 0..20 {
        consumer.fail(&consumer.take(1).await.unwrap()[0], "down");
    }

    let mut seconds = Vec::new();
    for _ in 0..20 {
        consumer.ack(&consumer.take(1).await.unwrap()[0]);
        seconds.push(start.elapsed().as_secs());
    }
    assert!(
        seconds.iter().all(|second| (100..=125).contains(second)),
        "{seconds:?}"
    );
    assert!(seconds[19] - seconds[0] > 10, "{seconds:?}");
}

/// One record has one result, also on a backend that is chosen at run time, and in a task.
#[tokio::test]
async fn one_record_is_appended_anywhere() {
    let orders: Arc<dyn streams::DynStream> = Arc::new(Memory::new("orders"));
    let task = tokio::spawn({
        let orders = Arc::clone(&orders);
        async move {
            orders.append_one(order("a")).await?;
            let consumer = Consumer::join(&orders, "g", Options::new()).await?;

            let stop = async {
                while Stream::waiting(&orders, "g").await.is_ok_and(|left| left > 0) {
                    tokio::task::yield_now().await;
                }
            };

            consumer.process_until(stop, |_| async { Ok(()) }).await
        }
    });

    task.await.unwrap().unwrap();
    Stream::close(&orders).await.unwrap();

    // Also without an import of `Stream`.
    assert!(
        <dyn streams::DynStream>::append_one(&*orders, order("b"))
            .await
            .is_err()
    );

    assert_eq!(
        orders.append_one(order("b")).await.unwrap_err().kind(),
        ErrorKind::Closed
    );
}

#[tokio::test(start_paused = true)]
async fn errors_say_never_and_later_also_inside_other_errors() {
    let orders = Memory::new("orders");
    let dead = Memory::new("dead");
    orders
        .append(["gone", "busy", "down", "quote"].map(order).into())
        .await
        .all()
        .unwrap();

    let options = Options::new().retry(Backoff::times(2)).dead_letters(dead.clone());
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();
    let start = Instant::now();
    let calls = Mutex::new(HashMap::<_, Vec<_>>::new());

    let handle = async |delivery: Delivery| -> anyhow::Result<()> {
        let key = String::from_utf8_lossy(delivery.payload()).into_owned();
        let second = start.elapsed().as_secs();

        calls
            .lock()
            .entry(key.clone())
            .or_default()
            .push((second, delivery.attempt()));

        match &*key {
            "gone" => Err(anyhow::Error::new(Error::permanent("410")).context("the endpoint")),
            "busy" if second < 90 => Err(Error::transient("429").with_retry_after(Duration::from_secs(30)))?,
            "down" => Err(Error::transient(Error::permanent("wrapped")))?,
            "quote" => anyhow::bail!("the body says: no (invalid)"),
            _ => Ok(()),
        }
    };

    consumer
        .process_until(pass(100), async |delivery| Ok(handle(delivery).await?))
        .await
        .unwrap();

    let calls = calls.into_inner();
    assert_eq!(calls["gone"], [(0, 1)]);
    assert_eq!(calls["busy"], [(0, 1), (30, 1), (60, 1), (90, 1)]);
    assert_eq!(
        (calls["down"].len(), calls["quote"].len(), consumer.stats().dead),
        (2, 2, 3)
    );

    let gone = DeadLetters::new(&dead, &orders)
        .list(9, |letter| letter.record.payload() == "gone")
        .await;
    assert_eq!(gone.unwrap()[0].origin.reason, "the endpoint: 410");
}

/// What `#[error(transparent)]` of `thiserror` generates.
#[derive(Debug)]
struct Transparent(Error);

impl fmt::Display for Transparent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Transparent {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source()
    }
}

#[tokio::test(start_paused = true)]
async fn the_class_decides_in_every_wrapper_and_is_no_part_of_the_reason() {
    let delay = Duration::from_secs(60);
    let not_sent = RetryClass::NotSent {
        delay,
        after_effect: true,
    };
    let wrappers: [fn(Error) -> HandlerError; 4] = [
        HandlerError::from,
        |error| anyhow::Error::new(error).into(),
        |error| Transparent(error).into(),
        |error| anyhow::Error::new(Transparent(error)).into(),
    ];

    for (class, calls, reason) in [
        (RetryClass::Transient, 3, Some("no label: no paper")),
        (RetryClass::Refused, 1, Some("no label: no paper")),
        (RetryClass::Permanent, 1, Some("no label: no paper")),
        (RetryClass::Postponed(delay), 5, None),
        (not_sent, 5, None),
    ] {
        for (number, wrap) in wrappers.into_iter().enumerate() {
            let (orders, dead) = (Memory::new("orders"), Memory::new("dead"));
            orders.append_one(order("a")).await.unwrap();
            let options = Options::new().retry(Backoff::times(3)).dead_letters(dead.clone());
            let consumer = Consumer::join(&orders, "g", options).await.unwrap();

            let error = Error::transient("no label")
                .with_source("no paper")
                .with_class(class);
            let handle = async |_| Err(wrap(error.clone()));
            consumer.process_until(pass(270), handle).await.unwrap();

            let letters = DeadLetters::new(&dead, &orders).list(1, |_| true).await.unwrap();
            let stored = letters.first().map(|letter| &*letter.origin.reason);
            assert_eq!(
                (consumer.stats().delivered, stored),
                (calls, reason),
                "{class:?} in wrapper {number}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_denial_by_a_rate_limit_is_tried_again_soon_and_at_least_every_quarter_of_an_hour() {
    const MONTH: Duration = Duration::from_hours(30 * 24);

    for (class, expected) in [
        (
            RetryClass::Limited(MONTH),
            &[1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900, 900][..],
        ),
        (RetryClass::Limited(Duration::from_secs(3)), &[1, 2, 3, 3]),
        (RetryClass::Postponed(Duration::from_hours(1)), &[3_600, 3_600]),
    ] {
        let orders = Memory::new("orders");
        orders.append_one(order("a")).await.unwrap();
        let options = Options::new().retry(Backoff::ONCE);
        let consumer = Consumer::join(&orders, "g", options).await.unwrap();

        let calls = Mutex::new(Vec::new());
        let handle = async |_| {
            calls.lock().push(Instant::now());
            match calls.lock().len() > expected.len() {
                true => Ok(()),
                false => Err(Error::transient("no tokens").with_class(class).into()),
            }
        };
        consumer.process_until(pass(7_300), handle).await.unwrap();

        let calls = calls.into_inner();
        let pauses = calls
            .array_windows()
            .map(|[call, next]| (*next - *call).as_secs());
        assert_eq!(pauses.collect::<Vec<_>>(), expected, "{class:?}");
        assert_eq!((consumer.stats().acked, consumer.stats().failed), (1, 0));
    }
}

/// Some endpoints are down, and their calls take longer than their pauses. So a retry is due at any time.
#[tokio::test(start_paused = true)]
async fn retries_and_new_records_take_turns() {
    let orders = Memory::new("orders");
    orders
        .append(
            (0..10)
                .map(|number| Record::new("down").with_key(number.to_string()))
                .collect(),
        )
        .await
        .all()
        .unwrap();

    let options = Options::new().retry(
        Backoff::times(100)
            .first(Duration::from_secs(1))
            .max_delay(Duration::from_secs(1)),
    );
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();

    let handle = async |delivery: Delivery| {
        pass(1).await;
        if delivery.payload() == "down" {
            Err("no answer".into())
        } else {
            Ok(())
        }
    };

    let stop = async {
        pass(20).await;
        orders
            .append((0..100).map(|_| Record::new("up")).collect())
            .await
            .all()
            .unwrap();
        pass(100).await;
    };

    consumer.process_until(stop, handle).await.unwrap();

    let stats = consumer.stats();
    assert!((40..=60).contains(&stats.acked), "{stats:?}");
}

#[tokio::test(start_paused = true)]
async fn the_longest_delay_outlasts_a_restart() {
    let orders = Memory::new("orders");
    orders.append_one(order("a")).await.unwrap();

    for expected in [1, 0] {
        let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();
        let handle = async |_| Err(HandlerError::transient("429").with_retry_after(Duration::MAX));
        consumer.process_until(pass(60), handle).await.unwrap();
        assert_eq!(consumer.stats().delivered, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_ran_out_of_time_has_ended_before_its_successors_begin() {
    let orders = Memory::new("orders");
    orders
        .append(
            ["paid", "shipped"]
                .map(|text| Record::new(text).with_key("7"))
                .into(),
        )
        .await
        .all()
        .unwrap();

    let options = Options::new().ack_timeout(Duration::from_secs(40)).parallel(4);
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();
    let writes = Mutex::new(Vec::new());

    let handle = async |delivery: Delivery| {
        if delivery.payload() == "paid" && delivery.attempt() == 1 {
            pass(49).await;
        }

        writes
            .lock()
            .push((delivery.payload().clone(), delivery.attempt()));
        Ok(())
    };

    consumer.process_until(pass(60), handle).await.unwrap();
    assert_eq!(writes.into_inner(), [("paid".into(), 2), ("shipped".into(), 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_handler_may_extend_its_time_and_a_dropped_loop_returns_its_record() {
    let orders = Memory::new("orders");
    orders.append_one(order("a")).await.unwrap();
    let options = Options::new().ack_timeout(Duration::from_secs(2));

    let consumer = Consumer::join(&orders, "g", options).await.unwrap();

    let run = consumer.process(async |delivery: Delivery| {
        while consumer.extend(&delivery) {
            pass(1).await;
        }
        Err("it was taken away".into())
    });

    assert!(timeout(Duration::from_secs(20), run).await.is_err());
    assert_eq!(consumer.stats().delivered, 1);

    let redelivered = timeout(Duration::from_secs(20), consumer.take(1))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(redelivered[0].attempt(), 2);
}

#[tokio::test(start_paused = true)]
async fn parallel_handlers_never_share_a_key() {
    let orders = Memory::new("orders");
    orders
        .append(
            (0..4)
                .map(|number| Record::new(vec![number]).with_key("k"))
                .collect(),
        )
        .await
        .all()
        .unwrap();

    let consumer = Consumer::join(&orders, "g", Options::new().max_in_flight_per_key(4).parallel(4))
        .await
        .unwrap();
    let order = Mutex::new(Vec::new());

    let handle = async |delivery: Delivery| {
        let number = delivery.payload()[0];
        pass(5 - u64::from(number)).await;
        order.lock().push(number);
        Ok(())
    };

    consumer.process_until(pass(30), handle).await.unwrap();
    assert_eq!(order.into_inner(), [0, 1, 2, 3]);
}

/// On one thread, acknowledgements are stored only if the loop gives way, and so is the lease renewed.
#[tokio::test]
async fn handlers_that_never_wait_let_the_consumer_do_its_work() {
    let orders = Memory::new("orders");
    orders
        .append((0..1_000).map(|number| order(&number.to_string())).collect())
        .await
        .all()
        .unwrap();

    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();
    let last = Notify::new();

    let handle = async |_| {
        if consumer.stats().delivered == 1_000 {
            last.notify_one();
        }
        Ok(())
    };

    let stop = async {
        last.notified().await;
        assert!(orders.waiting("g").await.unwrap() < 500);
    };
    consumer.process_until(stop, handle).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_idle_loop_says_that_its_stream_was_closed() {
    let orders = Memory::new("orders");
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();

    let close = async {
        pass(1).await;
        orders.close().await.unwrap();
    };

    let (ended, ()) = tokio::join!(consumer.process(async |_| Ok(())), close);
    assert_eq!(ended.unwrap_err().kind(), ErrorKind::Closed);
}

/// Another member requests a partition, and leaves while a handler of that partition is still at work.
#[tokio::test(start_paused = true)]
async fn a_handover_that_is_called_off_skips_no_record() {
    let orders = Memory::with_capacity("orders", 2, 100);
    orders
        .append((0..20).map(|number| Record::new(number.to_string())).collect())
        .await
        .all()
        .unwrap();

    let first = Consumer::join(&orders, "g", Options::new().drain(Duration::from_secs(20)))
        .await
        .unwrap();
    let held = first.take(12).await.unwrap();

    let second = Consumer::join(&orders, "g", Options::new()).await.unwrap();
    pass(3).await;
    second.close().await.unwrap();
    pass(3).await;

    assert_eq!(first.ack_all(&held), 12);
    first.process_until(pass(20), async |_| Ok(())).await.unwrap();
    assert_eq!(
        (orders.waiting("g").await.unwrap(), first.stats().delivered),
        (0, 20)
    );
}

#[cfg(feature = "json")]
#[test]
fn a_record_parses_its_own_json() {
    let record = Record::from_json(&("ann", 7)).unwrap();
    assert_eq!(record.json::<(&str, u32)>().unwrap(), ("ann", 7));
    assert_eq!(record.json::<u32>().unwrap_err().kind(), ErrorKind::Invalid);
}

#[cfg(feature = "json")]
#[tokio::test(start_paused = true)]
async fn values_travel_as_json_and_other_payloads_are_dead_letters_at_once() {
    let orders = Memory::new("orders");
    let dead = Memory::new("dead");
    orders
        .append(vec![Record::from_json(&("ann", 7)).unwrap(), Record::new("[7]")])
        .await
        .all()
        .unwrap();

    let consumer = Consumer::join(&orders, "g", Options::new().dead_letters(dead))
        .await
        .unwrap();

    let handle = async |delivery: Delivery| {
        assert_eq!(delivery.json::<(&str, u32)>()?, ("ann", 7));
        Ok(())
    };

    consumer.process_until(pass(60), handle).await.unwrap();
    let stats = consumer.stats();
    assert_eq!((stats.acked, stats.failed, stats.dead), (1, 1, 1));

    assert_eq!(
        Record::from_json(&HashMap::from([((1, 2), 3)]))
            .unwrap_err()
            .kind(),
        ErrorKind::Invalid
    );
}
