//! What a consumer with the default options does with records that it cannot handle.

use std::{
    future::pending,
    iter::repeat_n,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use streams::{
    Backend, Backoff, Consumer, DeadLetter, DeadLetters, Delivery, Error, ErrorKind, HandlerError,
    HandlerResult, Memory, Options, Record, Stream,
    backend::{DeadLetterOpener, dead_letter_name},
};
use tokio::time::{Instant, timeout};

use crate::link::pass;

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

/// A stream with these records, which all have the same key.
fn jobs(payloads: &[&'static str]) -> Memory {
    let jobs = Memory::new("jobs");
    for payload in payloads {
        jobs.try_append(Record::new(*payload).with_key("order-7"))
            .unwrap();
    }
    jobs
}

/// The default options, apart from a long lease, with which hours pass quickly.
async fn join(stream: &impl Stream) -> Consumer {
    Consumer::join(stream, "workers", Options::new().lease(10 * MINUTE))
        .await
        .unwrap()
}

/// Runs a worker for `time`, and returns the payloads for which `handle` has succeeded.
async fn work(
    stream: &impl Stream,
    time: Duration,
    handle: impl AsyncFn(&Delivery) -> HandlerResult,
) -> Vec<String> {
    let done = Mutex::new(Vec::new());
    let handler = async |job: Delivery| {
        handle(&job).await?;
        done.lock()
            .push(String::from_utf8_lossy(job.payload()).into_owned());
        Ok(())
    };

    join(stream)
        .await
        .process_until(pass(time), handler)
        .await
        .unwrap();
    done.into_inner()
}

pub(crate) async fn letters(stream: &impl Stream) -> Vec<DeadLetter> {
    let dead = stream.dead_letters().await.unwrap();
    DeadLetters::new(&dead, stream).list(100, |_| true).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_failing_record_gets_100_attempts_in_about_seven_hours() {
    let jobs = jobs(&["bad", "next"]);
    let start = Instant::now();
    let handle = async |job: &Delivery| {
        if job.payload() == "bad" {
            return Err(HandlerError::transient("down"));
        }
        assert!(start.elapsed() > 6 * HOUR, "{:?}", start.elapsed());
        Ok(())
    };

    assert_eq!(work(&jobs, 8 * HOUR, handle).await, ["next"]);
    let attempts: Vec<_> = letters(&jobs)
        .await
        .iter()
        .map(|letter| letter.origin.attempts)
        .collect();
    assert_eq!(attempts, [100]);
}

#[tokio::test(start_paused = true)]
async fn a_record_can_be_retried_for_a_day() {
    let (jobs, start) = (jobs(&["bad"]), Instant::now());
    let for_a_day = Backoff::lasting(24 * HOUR).max_delay(10 * MINUTE);
    let options = Options::new().lease(HOUR).retry(for_a_day);
    let consumer = Consumer::join(&jobs, "workers", options).await.unwrap();

    let last_call = Mutex::new(Duration::ZERO);
    let handler = async |_: Delivery| {
        *last_call.lock() = start.elapsed();
        Err(HandlerError::transient("down"))
    };
    consumer.process_until(pass(30 * HOUR), handler).await.unwrap();

    let last_call = last_call.into_inner();
    assert!((23 * HOUR..25 * HOUR).contains(&last_call), "{last_call:?}");
    assert_eq!(letters(&jobs).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_dependency_that_hangs_for_an_hour_makes_no_dead_letter() {
    let jobs = jobs(&["paid", "shipped"]);
    let start = Instant::now();
    let handle = async |_: &Delivery| {
        if start.elapsed() < HOUR {
            pending::<()>().await;
        }
        Ok(())
    };

    assert_eq!(work(&jobs, HOUR + 6 * MINUTE, handle).await, ["paid", "shipped"]);
    assert_eq!(letters(&jobs).await, []);
}

#[tokio::test(start_paused = true)]
async fn records_that_always_hang_leave_half_of_the_time_to_the_others() {
    let jobs = Memory::new("jobs");
    for payload in repeat_n("hangs", 20).chain(repeat_n("good", 10_000)) {
        jobs.try_append(Record::new(payload)).unwrap();
    }

    let (done, hangs) = (AtomicU32::new(0), AtomicU32::new(0));
    let handle = async |job: Delivery| {
        if job.payload() == "hangs" {
            hangs.fetch_add(1, Relaxed);
            pending::<()>().await;
        }
        pass(Duration::from_secs(1)).await;
        done.fetch_add(1, Relaxed);
        Ok(())
    };
    timeout(4 * HOUR, join(&jobs).await.process(handle))
        .await
        .unwrap_err();

    // Four hours have room for 14,400 good records, or for 480 attempts that hang.
    let (done, hangs) = (done.into_inner(), hangs.into_inner());
    assert!(
        done > 5_000 && hangs > 200,
        "{done} done, and {hangs} attempts hung"
    );
}

#[tokio::test(start_paused = true)]
async fn a_taken_record_that_gets_no_answer_for_an_hour_is_no_dead_letter() {
    let jobs = jobs(&["paid"]);
    let consumer = join(&jobs).await;
    let start = Instant::now();

    let mut attempt = 0;
    while start.elapsed() < HOUR {
        let taken = timeout(HOUR, consumer.take(1)).await;
        attempt = taken.unwrap().unwrap()[0].attempt();
    }
    assert!(attempt > 10, "{attempt}");
    assert_eq!(letters(&jobs).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_record_may_crash_five_workers_unless_it_has_its_own_limit() {
    for (options, expected) in [
        (Options::new(), 5),
        (Options::new().retry(Backoff::times(20)), 20),
    ] {
        let jobs = jobs(&["bad", "next"]);

        let mut crashes = 0;
        loop {
            let consumer = Consumer::join(&jobs, "workers", options.clone()).await.unwrap();
            if consumer.take(1).await.unwrap()[0].payload() == "next" {
                break;
            }
            consumer.abandon();
            crashes += 1;
        }
        assert_eq!((crashes, letters(&jobs).await.len()), (expected, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_record_becomes_a_letter_that_does_not_expire_again() {
    let jobs = jobs(&[]);
    jobs.try_append(Record::new("code").with_max_age(MINUTE)).unwrap();
    pass(HOUR).await;

    assert!(work(&jobs, MINUTE, async |_| Ok(())).await.is_empty());
    let dead = jobs.dead_letters().await.unwrap();
    assert_eq!(work(&dead, MINUTE, async |_| Ok(())).await, ["code"]);
}

#[tokio::test(start_paused = true)]
async fn letters_in_memory_are_found_by_their_name_whichever_is_opened_first() {
    for name in [
        "jobs".to_owned(),
        "jobs.dead".to_owned(),
        ".dead".to_owned(),
        "j".repeat(200),
    ] {
        for is_opened_first in [true, false] {
            let backend = Backend::open("memory:").await.unwrap();
            let open_letters = async || streams::open(&backend, &dead_letter_name(&name)).await.unwrap();
            let early = if is_opened_first {
                Some(open_letters().await)
            } else {
                None
            };

            let jobs = streams::open(&backend, &name).await.unwrap();
            jobs.append_one(Record::new("bad")).await.unwrap();
            work(&jobs, MINUTE, async |_| Err(HandlerError::permanent("no"))).await;

            for dead in early.into_iter().chain([open_letters().await]) {
                assert_eq!(dead.waiting("redrive").await.unwrap(), 1, "{name}");
            }
        }
    }
}

#[cfg(feature = "disk")]
#[tokio::test]
async fn letters_are_found_by_their_name_although_it_is_too_long_or_needs_a_substitute() {
    let scratch = testkit::Scratch::new().unwrap();
    let backend = Backend::open(scratch.path().to_str().unwrap()).await.unwrap();

    for name in [
        "j".repeat(195),
        "j".repeat(196),
        "My Jobs".to_owned(),
        "é".repeat(100),
    ] {
        let jobs = streams::open(&backend, &name).await.unwrap();
        jobs.append_one(Record::new("bad")).await.unwrap();
        let consumer = join(&jobs).await;
        let dead_name = dead_letter_name(&name);
        assert!(
            streams::open_existing(&backend, &dead_name)
                .await
                .unwrap()
                .is_none()
        );

        consumer.reject(&consumer.take(1).await.unwrap()[0], "no");
        consumer.close().await.unwrap();

        let dead = streams::open_existing(&backend, &dead_name)
            .await
            .unwrap()
            .expect(&name);
        assert_eq!(streams::redrive(&dead, &jobs).await.unwrap().back, 1, "{name}");
    }
}

#[cfg(feature = "disk")]
#[tokio::test]
async fn a_durable_stream_refuses_dead_letters_in_memory() {
    let scratch = testkit::Scratch::new().unwrap();
    let backend = Backend::open(scratch.path().to_str().unwrap()).await.unwrap();
    let durable = streams::open(&backend, "jobs").await.unwrap();

    let options = Options::new().dead_letters(Memory::new("dead"));
    let error = Consumer::join(&durable, "workers", options).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error}");
    assert_eq!(durable.groups().await.unwrap(), []);

    let options = Options::new().dead_letters(durable);
    Consumer::join(&Memory::new("jobs"), "workers", options)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn letters_are_written_after_a_reader_has_closed_their_stream() {
    let jobs = jobs(&["first", "second"]);
    let consumer = join(&jobs).await;

    consumer.reject(&consumer.take(1).await.unwrap()[0], "no");
    consumer.flush().await.unwrap();
    jobs.dead_letters().await.unwrap().close().await.unwrap();

    consumer.reject(&consumer.take(1).await.unwrap()[0], "no");
    pass(MINUTE).await;
    assert_eq!(consumer.stats().dead, 2);
}

/// A stream whose user may not open the dead letters until the test allows it.
#[derive(Clone, Debug)]
pub(crate) struct Restricted {
    pub(crate) stream: Memory,
    pub(crate) is_allowed: Arc<AtomicBool>,
    opens: Arc<AtomicU32>,
}

impl Restricted {
    pub(crate) fn new(stream: Memory) -> Self {
        Self {
            stream,
            is_allowed: Arc::default(),
            opens: Arc::default(),
        }
    }
}

impl Stream for Restricted {
    forward! {
        [stream] capability, name, append, join, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close,
    }

    fn dead_letters(&self) -> DeadLetterOpener {
        DeadLetterOpener::new(self.clone(), async |this: Self| {
            this.opens.fetch_add(1, Relaxed);
            if !this.is_allowed.load(Relaxed) {
                return Err(Error::new(ErrorKind::Config, "test", "open", "permission denied"));
            }
            this.stream.dead_letters().await
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_waits_while_its_dead_letters_cannot_be_opened() {
    let jobs = Restricted::new(jobs(&["bad", "next"]));
    let consumer = Consumer::join(&jobs, "workers", Options::new()).await.unwrap();
    let bad = consumer.take(1).await.unwrap().remove(0);
    assert_eq!(jobs.opens.load(Relaxed), 0);

    consumer.reject(&bad, "no");
    pass(MINUTE).await;
    let error = consumer.health().await.unwrap_err();
    assert!(error.to_string().contains("permission denied"), "{error}");
    assert!(consumer.try_take(1).is_empty());
    assert_eq!(jobs.waiting("workers").await.unwrap(), 2);

    jobs.is_allowed.store(true, Relaxed);
    let next = consumer.take(1).await.unwrap().remove(0);
    let opens = jobs.opens.load(Relaxed);
    consumer.reject(&next, "no");
    consumer.flush().await.unwrap();

    consumer.health().await.unwrap();
    assert_eq!((consumer.stats().dead, jobs.opens.load(Relaxed)), (2, opens));
}

/// A target that takes no batch with the payload `large`, and nothing at all before `opens_at`.
#[derive(Debug)]
struct Topic {
    stream: Memory,
    opens_at: Instant,
}

impl Topic {
    fn opening_in(time: Duration) -> Self {
        Self {
            stream: Memory::new("topic"),
            opens_at: Instant::now() + time,
        }
    }
}

impl Stream for Topic {
    forward! {
        [stream] capability, name, join, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    async fn append(&self, records: Vec<Record>) -> streams::Outcomes<streams::EntryId> {
        let is_too_large = records.iter().any(|record| record.payload() == "large");
        let append = |record: Record| {
            if Instant::now() < self.opens_at {
                Err(Error::new(ErrorKind::Config, "test", "append", "wrong password"))
            } else if is_too_large {
                Err(Error::new(ErrorKind::Invalid, "test", "append", "too large"))
            } else {
                self.stream.try_append(record)
            }
        };
        records.into_iter().map(append).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_outlasts_an_outage_and_gives_up_only_what_its_target_rejects() {
    let outbox = jobs(&["paid", "large", "shipped"]);
    outbox
        .try_append(Record::new("code").with_max_age(MINUTE))
        .unwrap();
    let topic = Topic::opening_in(HOUR);
    streams::relay(&outbox, "relay", &topic, pass(HOUR + MINUTE))
        .await
        .unwrap();

    assert_eq!(work(&topic, MINUTE, async |_| Ok(())).await, ["paid", "shipped"]);
    for (stream, payload) in [(&outbox, "large"), (&topic.stream, "code")] {
        let letters = letters(stream).await;
        assert!(
            letters.len() == 1 && letters[0].record.payload() == payload,
            "{letters:?}"
        );
    }
}

/// Appends a record for each of 100 keys, which cover all partitions.
fn append_to_many_keys(stream: &Memory, payload: &'static str) {
    for number in 0..100 {
        let record = Record::new(payload).with_key(format!("{payload}-{number}"));
        stream.try_append(record).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_gives_up_no_record_that_was_only_in_a_rejected_batch() {
    let outbox = jobs(&["large"]);
    append_to_many_keys(&outbox, "small");
    let topic = Topic::opening_in(Duration::ZERO);
    streams::relay(&outbox, "relay", &topic, pass(MINUTE))
        .await
        .unwrap();

    assert_eq!(letters(&outbox).await.len(), 1);
    assert_eq!(work(&topic, MINUTE, async |_| Ok(())).await, ["small"; 100]);
}

#[tokio::test(start_paused = true)]
async fn a_relay_hands_over_a_partition_whose_letter_cannot_be_written() {
    let outbox = Restricted::new(jobs(&[]));
    append_to_many_keys(&outbox.stream, "large");
    let topic = Topic::opening_in(Duration::ZERO);

    let first = streams::relay(&outbox, "relay", &topic, pass(3 * MINUTE));
    let second = async {
        pass(MINUTE).await;
        let stop = async {
            pass(MINUTE / 2).await;
            append_to_many_keys(&outbox.stream, "small");
            pass(MINUTE / 2).await;
            assert_eq!(outbox.waiting("relay").await.unwrap(), 100);
        };
        streams::relay(&outbox, "relay", &topic, stop).await
    };
    tokio::try_join!(first, second).unwrap();
}
