//! Dead letters whose stream fails, and dead letters in large numbers.

use std::{sync::Arc, time::Duration};

use streams::{
    Backoff, Consumer, EntryId, Error, ErrorKind, Memory, Options, Origin, Outcomes, Record, Result, Stream,
    backend::{Assignment, BoxFuture, FetchRequest, FetchResponse, Member},
};
use tokio::{select, sync::Semaphore, time::timeout};

use crate::link::pass;

/// How long it takes to append a letter with the payload `slow`.
const WRITE_TIME: Duration = Duration::from_millis(50);

/// A stream that refuses letters with the payload `large`, delays those with `slow`, and never responds to one with
/// `hangs`.
#[derive(Clone, Debug)]
struct Letters {
    letters: Memory,
    refusals: Arc<Semaphore>,
}

impl Stream for Letters {
    forward! {
        [letters] capability, name, join, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    async fn append(&self, records: Vec<Record>) -> Outcomes<EntryId> {
        if records.iter().any(|record| record.payload() == "slow") {
            pass(WRITE_TIME).await;
        }

        let mut ids = Vec::new();
        for record in records {
            if record.payload() == "hangs" {
                std::future::pending::<()>().await;
            }

            if record.payload() == "large" {
                self.refusals.add_permits(1);

                ids.push(Err(Error::new(
                    ErrorKind::Invalid,
                    "test",
                    "append",
                    "it is too large",
                )));
            } else {
                ids.extend(Stream::append(&self.letters, vec![record]).await);
            }
        }

        ids.into()
    }
}

#[tokio::test(start_paused = true)]
async fn a_letter_that_is_refused_has_no_effect_on_others() {
    let orders = Memory::new("orders");
    let records = ["large", "a", "b", "c"].map(|text| Record::new(text).with_key(text));
    for appended in orders.append(records.into()).await {
        appended.unwrap();
    }

    let letters = Letters {
        letters: Memory::new("dead"),
        refusals: Arc::new(Semaphore::new(0)),
    };
    let dead: Arc<dyn streams::DynStream> = Arc::new(letters.clone());
    let consumer = Consumer::join(
        &orders,
        "billing",
        Options::new().retry(Backoff::times(1)).dead_letters(dead),
    )
    .await;
    let consumer = consumer.unwrap();
    let taken = consumer.take(4).await.unwrap();

    // Like errors that quote the input which could not be parsed.
    let reason = "ü".repeat(600_000);
    assert_eq!(
        taken.iter().filter(|order| consumer.fail(order, &reason)).count(),
        4
    );
    drop(letters.refusals.acquire_many(3).await.unwrap());

    assert_eq!(
        (
            letters.letters.waiting("people").await.unwrap(),
            consumer.stats().dead
        ),
        (3, 3)
    );

    assert_eq!(orders.waiting("billing").await.unwrap(), 1);

    let people = Consumer::join(&letters.letters, "people", Options::new())
        .await
        .unwrap();
    let letter = people.take(1).await.unwrap().remove(0);
    assert_eq!(Origin::of(letter.record()).unwrap().reason, "ü".repeat(500));
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_server_that_hangs_costs_neither_the_lease_nor_other_keys() {
    const MINUTE: Duration = Duration::from_mins(1);

    let orders = Memory::new("orders");
    let dead: Arc<dyn streams::DynStream> = Arc::new(Letters {
        letters: Memory::new("dead"),
        refusals: Arc::new(Semaphore::new(0)),
    });
    let consumer = Consumer::join(&orders, "billing", Options::new().dead_letters(dead))
        .await
        .unwrap();

    orders
        .append_one(Record::new("hangs").with_key("a"))
        .await
        .unwrap();
    consumer.reject(&consumer.take(1).await.unwrap()[0], "gone");
    timeout(MINUTE, consumer.flush()).await.unwrap_err();
    assert_eq!(orders.groups().await.unwrap()[0].consumers, 1);

    orders
        .append_one(Record::new("paid").with_key("b"))
        .await
        .unwrap();
    let taken = timeout(MINUTE, consumer.take(1)).await.unwrap().unwrap();
    assert_eq!(taken[0].payload(), "paid");
}

/// Appends records without a key, and returns a consumer of them whose dead letters go to [`Letters`].
async fn consumer_of(orders: &Memory, payload: &'static str, count: usize) -> Consumer {
    for appended in orders.append(vec![Record::new(payload); count]).await {
        appended.unwrap();
    }

    let dead: Arc<dyn streams::DynStream> = Arc::new(Letters {
        letters: Memory::new("dead"),
        refusals: Arc::new(Semaphore::new(0)),
    });
    let options = Options::new().dead_letters(dead);
    Consumer::join(orders, "billing", options).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_a_letter_that_arrives_while_another_is_written() {
    let orders = Memory::new("orders");
    let consumer = consumer_of(&orders, "slow", 2).await;

    for _ in 0..2 {
        consumer.reject(&consumer.take(1).await.unwrap()[0], "gone");
        pass(WRITE_TIME / 5).await;
    }
    consumer.flush().await.unwrap();

    assert_eq!(consumer.stats().dead, 2);
    assert_eq!(orders.waiting("billing").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_neither_for_refused_letters_nor_for_an_end_of_rejections() {
    for payload in ["large", "slow"] {
        let consumer = consumer_of(&Memory::new("orders"), payload, 100).await;
        let rejections = async {
            loop {
                consumer.reject(&consumer.take(1).await.unwrap()[0], "gone");
                pass(WRITE_TIME / 5).await;
            }
        };
        let flush = async {
            pass(WRITE_TIME / 2).await;
            // The write in progress and the next one.
            timeout(2 * WRITE_TIME, consumer.flush()).await
        };

        select! {
            flushed = flush => flushed.expect(payload).unwrap(),
            () = rejections => {}
        }
    }
}

/// The letters fill more than a page, and each record that is sent back fails again at once.
#[tokio::test(start_paused = true)]
async fn a_long_redrive_sends_each_letter_back_once() {
    const COUNT: usize = 18_000;

    let orders = Memory::with_capacity("orders", 2, 4 * COUNT);
    let dead = Memory::with_capacity("dead", 2, 4 * COUNT);
    let options = Options::new().dead_letters(dead.clone());
    let consumer = Consumer::join(&orders, "billing", options).await.unwrap();

    // All but a few keys are in one partition, so new letters of the other one are read before old ones.
    let probe = Memory::with_capacity("probe", 2, usize::MAX);
    let mut keys = (0..).map(|key: u32| key.to_string());
    for number in 0..COUNT {
        let partition = u32::from(number % 20 == 0);
        let is_in_partition = |key: &String| {
            let id = probe.try_append(Record::new("").with_key(key.clone())).unwrap();
            id.partition == partition
        };
        let key = keys.find(is_in_partition).unwrap();
        orders
            .try_append(Record::new(number.to_string()).with_key(key))
            .unwrap();
    }

    let mut deliveries = vec![0; COUNT];
    let mut reject = async |count: usize| {
        let mut rejected = 0;
        while rejected < count {
            for delivery in consumer.take(count - rejected).await.unwrap() {
                let number: usize = str::from_utf8(delivery.payload()).unwrap().parse().unwrap();
                deliveries[number] += 1;
                consumer.reject(&delivery, "gone");
                rejected += 1;
            }
        }
        consumer.flush().await.unwrap();
    };
    reject(COUNT).await;

    let remote = Slow(dead.clone());
    let both = async { tokio::join!(streams::redrive(&remote, &orders), reject(COUNT)) };
    let (redriven, ()) = timeout(Duration::from_secs(60), both).await.unwrap();

    assert_eq!(redriven.unwrap().back, COUNT as u64);
    assert!(deliveries.iter().all(|count| *count == 2));
    assert_eq!(dead.waiting("redrive").await.unwrap(), COUNT as u64);
}

/// A stream or a member whose exchanges take time, in which consumers can work.
#[derive(Debug)]
struct Slow<T>(T);

impl Stream for Slow<Memory> {
    forward! {
        [0] capability, name, append, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        Ok(Box::new(Slow(self.0.join(group, lease).await?)))
    }
}

impl Member for Slow<Box<dyn Member>> {
    forward! {
        [0] wait, leave, save_attempts, attempts, set_ack_timeout, set_idle_poll_interval, now,
        take_cleanup_error, fetch_error, has_unstored_attempts, expiring, rereader, watchlist,
    }

    fn heartbeat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Assignment>> {
        self.0.heartbeat(given_up)
    }

    fn fetch<'a>(&'a mut self, request: &'a FetchRequest) -> BoxFuture<'a, Result<FetchResponse>> {
        Box::pin(async {
            // The paused clock moves only when all other tasks wait.
            let _ = timeout(Duration::from_millis(1), std::future::pending::<()>()).await;
            self.0.fetch(request).await
        })
    }
}
