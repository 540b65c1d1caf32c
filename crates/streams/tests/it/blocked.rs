//! Keys that fail or lag for a long time, on a paused clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use streams::{
    Backoff, Consumer, Delivery, EntryId, HandlerError, Memory, Options, Record, Result, Stream,
    backend::{Assignment, BoxFuture, FetchRequest, FetchResponse, Member, Reread, RereadRecord, Watchlist},
};
use testkit::SplitMix64;
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

/// Lets time pass on a paused clock.
async fn pass(time: Duration) {
    let _ = timeout(time, pending::<()>()).await;
}

/// Heartbeats and checks of time limits are rare, so that days pass quickly.
fn options() -> Options {
    Options::new()
        .lease(HOUR)
        .ack_timeout(HOUR)
        .dead_letters(Memory::new("dead"))
}

#[tokio::test(start_paused = true)]
async fn a_maximum_age_bounds_the_backlog_of_an_endpoint_that_is_gone() {
    let hooks = Memory::new("hooks");
    let consumer = Consumer::join(&hooks, "g", options()).await.unwrap();

    let publish = async {
        for _ in 0..600 {
            let hook = Record::new("hook").with_key("gone").with_max_age(HOUR);
            hooks.append_one(hook).await.unwrap();
            pass(MINUTE).await;
            assert!(hooks.waiting("g").await.unwrap() <= 61);
        }
    };

    // A postponement uses no attempt, so only the age can end these records.
    let throttle = async |_| Err(HandlerError::transient("429").with_retry_after(24 * HOUR));
    consumer.process_until(publish, throttle).await.unwrap();
    assert!(
        (539..=541).contains(&consumer.stats().dead),
        "{:?}",
        consumer.stats()
    );
}

#[tokio::test(start_paused = true)]
async fn a_handler_can_give_up_after_some_postponements() {
    let hooks = Memory::new("hooks");
    hooks
        .append(vec![Record::new("hook").with_key("busy"); 2])
        .await
        .all()
        .unwrap();
    let consumer = Consumer::join(&hooks, "g", options()).await.unwrap();

    let calls = Mutex::new(Vec::new());
    let handle = async |delivery: Delivery| {
        calls.lock().push((delivery.attempt(), delivery.postponements()));
        match delivery.postponements() {
            0 | 1 => Err(HandlerError::transient("429").with_retry_after(MINUTE)),
            _ if delivery.attempt() == 1 => Err("503".into()),
            _ => Err(HandlerError::permanent("it stays busy")),
        }
    };
    consumer.process_until(pass(HOUR), handle).await.unwrap();

    assert_eq!(calls.into_inner(), [(1, 0), (1, 1), (1, 2), (2, 2)].repeat(2));
    assert_eq!(consumer.stats().dead, 2);
}

#[tokio::test(start_paused = true)]
async fn a_record_that_gets_too_old_while_it_waits_for_a_handler_is_not_handled() {
    // With a failure, the records wait for the handler as retries.
    for failures in [0, 1] {
        let codes = Memory::new("codes");
        let code = Record::new("493 021").with_max_age(10 * MINUTE + MINUTE / 2);
        codes.append(vec![code; 100]).await.all().unwrap();
        let consumer = Consumer::join(&codes, "g", options()).await.unwrap();

        let send_slowly = async |delivery: Delivery| {
            if delivery.attempt() <= failures {
                return Err("503".into());
            }
            pass(MINUTE).await;
            Ok(())
        };
        consumer.process_until(pass(2 * HOUR), send_slowly).await.unwrap();

        assert_eq!((consumer.stats().acked, consumer.stats().dead), (11, 89));
        assert_eq!(codes.waiting("g").await.unwrap(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_backlog_of_a_slow_key_delays_no_other_key() {
    let hooks = Memory::with_capacity("hooks", 1, 10_000);
    let flood = (0..2_000).map(|number| Record::new(number.to_string()).with_key("slow"));
    hooks.append(flood.collect()).await.all().unwrap();
    hooks.append_one(Record::new("").with_key("other")).await.unwrap();

    let options = options().lease(4 * SECOND).prefetch(100).max_buffered(1_000);
    let consumer = Consumer::join(&hooks, "g", options.parallel(2)).await.unwrap();
    let start = Instant::now();
    let other_handled_after = Mutex::new(Duration::MAX);
    let numbers = Mutex::new(Vec::new());

    let handle = async |delivery: Delivery| {
        if delivery.payload().is_empty() {
            *other_handled_after.lock() = start.elapsed();
        } else {
            numbers
                .lock()
                .push(str::from_utf8(delivery.payload())?.parse::<u32>()?);
            pass(SECOND).await;
        }
        Ok(())
    };
    consumer.process_until(pass(HOUR), handle).await.unwrap();

    assert!(
        *other_handled_after.lock() < 10 * SECOND,
        "{other_handled_after:?}"
    );
    assert!(numbers.into_inner().into_iter().eq(0..2_000));
}

#[tokio::test(start_paused = true)]
async fn records_that_fail_together_come_again_at_different_times() {
    let orders = Memory::new("orders");
    orders.append(vec![Record::new("paid"); 200]).await.all().unwrap();
    let options = options().retry(
        Backoff::times(100)
            .first(100 * Duration::from_secs(1))
            .max_delay(HOUR),
    );
    let consumer = Consumer::join(&orders, "g", options).await.unwrap();

    let start = Instant::now();
    let seconds = Mutex::new(BTreeSet::new());
    let fail_once = async |delivery: Delivery| {
        if delivery.attempt() == 1 {
            return Err("503".into());
        }
        seconds.lock().insert(start.elapsed().as_secs());
        Ok(())
    };
    consumer.process_until(pass(HOUR), fail_once).await.unwrap();

    let seconds = seconds.into_inner();
    assert!(
        seconds.len() > 20 && seconds.iter().all(|second| (100..=125).contains(second)),
        "{seconds:?}"
    );
}

/// Records of random sizes fail at random, and have far more bytes than the buffer.
#[tokio::test(start_paused = true)]
async fn a_small_buffer_changes_neither_the_order_nor_the_attempts() {
    const MAX_BYTES: usize = 100_000;

    for seed in 0..8 {
        let mut random = SplitMix64(seed);
        let key_count = [1, 5, 50, 300][seed as usize % 4];
        let orders = Memory::with_capacity("orders", 2, 1_000);

        let mut expected = BTreeMap::<_, Vec<_>>::new();
        for _ in 0..600 {
            // The first byte is the number of attempts that fail.
            let payload = vec![random.below(5).saturating_sub(2) as u8; 500 + random.below(3_000) as usize];
            let record = Record::new(payload).with_key(random.below(key_count).to_string());
            let id = orders.append_one(record.clone()).await.unwrap();

            let attempts = (1..=u32::from(record.payload()[0]) + 1).map(|attempt| (id, attempt));
            expected
                .entry(record.key().cloned())
                .or_default()
                .extend(attempts);
        }

        let options = options()
            .max_buffered_bytes(MAX_BYTES)
            .retry(Backoff::times(100).first(MINUTE).max_delay(MINUTE));
        let consumer = Consumer::join(&orders, "g", options.parallel(4)).await.unwrap();
        let calls = Mutex::new(BTreeMap::<_, Vec<_>>::new());
        let max_bytes = Mutex::new(0);

        let handle = async |delivery: Delivery| {
            let call = (delivery.id(), delivery.attempt());
            calls
                .lock()
                .entry(delivery.key().cloned())
                .or_default()
                .push(call);
            let mut max_bytes = max_bytes.lock();
            *max_bytes = consumer.buffered_bytes().max(*max_bytes);

            if delivery.attempt() <= delivery.payload()[0].into() {
                return Err("503".into());
            }
            Ok(())
        };
        consumer.process_until(pass(24 * HOUR), handle).await.unwrap();

        assert!(
            calls.into_inner() == expected,
            "seed {seed}: {:?}",
            consumer.stats()
        );
        assert!(
            *max_bytes.lock() < MAX_BYTES * 5 / 4,
            "seed {seed}: {max_bytes:?}"
        );
    }
}

/// Each record fails at once, or has expired, while the backlog behind it is far larger than the buffer.
#[tokio::test(start_paused = true)]
async fn the_records_of_a_failing_backlog_are_read_about_twice() {
    const COUNT: usize = 600;

    for (key_count, max_age, failures) in [(1, HOUR, 1), (7, HOUR, 1), (1, Duration::ZERO, 1), (1, HOUR, 5)] {
        let hooks = Counted::new(Memory::with_capacity("hooks", 1, COUNT));
        let hook = |number: usize| {
            let record = Record::new(vec![0; 100]).with_key((number % key_count).to_string());
            record.with_max_age(max_age)
        };
        hooks.append((0..COUNT).map(hook).collect()).await.all().unwrap();

        let options = options().prefetch(64).max_buffered_bytes(40_000);
        let consumer = Consumer::join(&hooks, "g", options).await.unwrap();
        let handle = async |delivery: Delivery| {
            if delivery.id().position.1.is_multiple_of(failures) {
                return Err(HandlerError::permanent("410"));
            }
            Ok(())
        };
        consumer.process_until(pass(MINUTE), handle).await.unwrap();

        assert_eq!(hooks.waiting("g").await.unwrap(), 0);
        let rereads = hooks.rereads.load(Ordering::Relaxed);
        let max = if failures == 1 { COUNT * 5 / 4 } else { 2 * COUNT };
        assert!(
            (1..=max).contains(&rereads),
            "{key_count} {max_age:?} {failures}: {rereads}"
        );
    }
}

/// A stream or a member that counts the records which are read again.
#[derive(Debug)]
struct Counted<T> {
    inner: T,
    rereads: Arc<AtomicUsize>,
    /// The list of the inner member cannot be borrowed through its lock.
    watchlist: Watchlist,
}

/// A member that several threads may refer to.
type SharedMember = tokio::sync::Mutex<Box<dyn Member>>;

impl Counted<Memory> {
    fn new(inner: Memory) -> Self {
        Self {
            inner,
            rereads: Arc::default(),
            watchlist: Watchlist::default(),
        }
    }
}

impl Stream for Counted<Memory> {
    forward! {
        [inner] capability, name, append, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        Ok(Box::new(Counted {
            inner: SharedMember::new(self.inner.join(group, lease).await?),
            rereads: Arc::clone(&self.rereads),
            watchlist: Watchlist::default(),
        }))
    }
}

impl Member for Counted<SharedMember> {
    forward! {
        [inner.try_lock().unwrap()] save_attempts, attempts, set_ack_timeout, set_idle_poll_interval, now,
        take_cleanup_error, fetch_error, has_unstored_attempts,
    }

    fn heartbeat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Assignment>> {
        self.inner.get_mut().heartbeat(given_up)
    }

    fn fetch<'a>(&'a mut self, request: &'a FetchRequest) -> BoxFuture<'a, Result<FetchResponse>> {
        self.inner.get_mut().fetch(request)
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        self.inner.get_mut().wait()
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        self.inner.get_mut().leave()
    }

    fn expiring(&mut self) -> Option<streams::backend::Expiring> {
        None
    }

    fn rereader(&self) -> &dyn Reread {
        self
    }

    fn watchlist(&self) -> &Watchlist {
        &self.watchlist
    }
}

impl Reread for Counted<SharedMember> {
    fn reread<'a>(&'a self, ids: &'a [EntryId]) -> BoxFuture<'a, Result<Vec<RereadRecord>>> {
        Box::pin(async move {
            let member = self.inner.lock().await;
            let reader = member.rereader();
            let records = reader.reread(ids).await?;
            self.rereads.fetch_add(records.len(), Ordering::Relaxed);
            Ok(records)
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_permanent_error_keeps_its_meaning_as_the_source_of_another() {
    #[derive(Debug)]
    struct SendFailed(streams::Error);

    impl std::fmt::Display for SendFailed {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("sending failed")
        }
    }

    impl std::error::Error for SendFailed {
        fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
            Some(&self.0)
        }
    }

    let orders = Memory::new("orders");
    orders.append_one(Record::new("paid")).await.unwrap();
    let consumer = Consumer::join(&orders, "g", options()).await.unwrap();

    let refuse = async |_| Err(SendFailed(streams::Error::permanent("410")).into());
    consumer.process_until(pass(HOUR), refuse).await.unwrap();
    assert_eq!((consumer.stats().delivered, consumer.stats().dead), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn dropping_a_key_cancels_its_running_handler_and_no_other() {
    let jobs = Memory::with_capacity("jobs", 1, 100);
    for key in ["dropped", "kept"] {
        jobs.append_one(Record::new(key).with_key(key)).await.unwrap();
    }
    let worker = Consumer::join(&jobs, "workers", Options::new().parallel(2))
        .await
        .unwrap();

    let (started, finished) = (&AtomicUsize::new(0), &Mutex::new(Vec::new()));
    let handle = |job: Delivery| async move {
        started.fetch_add(1, Ordering::Relaxed);
        pass(20 * SECOND).await;
        finished.lock().push(job.payload().clone());
        Ok(())
    };
    let operator = async {
        pass(5 * SECOND).await;
        assert_eq!(started.load(Ordering::Relaxed), 2);
        streams::drop_key(&jobs, "workers", "dropped").await.unwrap();
        pass(MINUTE).await;
    };

    worker.process_until(operator, handle).await.unwrap();
    assert_eq!(*finished.lock(), ["kept"]);
}
