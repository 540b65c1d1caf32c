//! A failover can lose a copy and keep its original, so after an error the original stays until the copy is done.

use streams::{
    Delivery, EntryId,
    backend::{FetchRequest, Member},
};

use super::*;
use crate::link::Link;

const LEASE: Duration = Duration::from_secs(5);

/// A consumer behind a link, on a stream with one key.
struct Worker {
    jobs: Memory,
    link: Link,
    consumer: Consumer,
}

impl Worker {
    async fn new() -> Self {
        let jobs = Memory::new("jobs");
        let link = Link::to(&jobs);

        let options = Options::new()
            .skip_copies()
            .lease(LEASE)
            .prefetch(16)
            .max_buffered_bytes(1_000_000);
        let consumer = Consumer::join(&link, "indexers", options).await.unwrap();
        Self { jobs, link, consumer }
    }

    async fn take(&self) -> Delivery {
        self.consumer.take(1).await.unwrap().remove(0)
    }

    /// The number of records that are left once the acknowledgements are stored.
    async fn waiting(&self) -> u64 {
        timeout(LEASE, self.consumer.flush()).await.unwrap().unwrap();
        self.jobs.waiting("indexers").await.unwrap()
    }

    /// An outage that is shorter than the lease.
    async fn fail_briefly(&self) {
        self.link.faults(|faults| faults.is_down = true);
        pass(LEASE / 3).await;
        assert!(self.consumer.stats().errors > 0);

        self.link.faults(|faults| faults.is_down = false);
        pass(LEASE / 5).await;
    }

    /// Removes the only copy behind the back of the consumer, which also loses its partitions if its lease has ended.
    async fn lose(&self, id: EntryId) {
        assert_eq!(self.consumer.stats().skipped, 1);
        let request = FetchRequest {
            acks: vec![id],
            ..FetchRequest::default()
        };

        let mut other: Box<dyn Member> = self.jobs.join("indexers", LEASE).await.unwrap();
        other.heartbeat(&[]).await.unwrap();
        other.fetch(&request).await.unwrap();
        other.leave().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_survives_an_outage_that_loses_its_copy() {
    for is_taken_before_the_error in [true, false] {
        let worker = Worker::new().await;
        append(&worker.jobs, "aa").await;

        worker.link.faults(|faults| faults.is_down = true);
        if !is_taken_before_the_error {
            pass(LEASE / 3).await;
        }
        let copy = worker.take().await;
        pass(LEASE * 2).await;
        worker.lose(copy.id()).await;
        worker.link.faults(|faults| faults.is_down = false);

        assert_eq!(handle_all(&worker.consumer).await, "a");
        assert_eq!(worker.waiting().await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_survives_a_stall_that_loses_its_copy() {
    let worker = Worker::new().await;
    append(&worker.jobs, "aa").await;

    // No call fails, so only the lost partition shows that something has happened.
    worker.link.faults(|faults| faults.exchange_delay = LEASE * 3);
    pass(LEASE / 3).await;
    let copy = worker.take().await;
    pass(LEASE * 2).await;
    worker.lose(copy.id()).await;
    worker
        .link
        .faults(|faults| faults.exchange_delay = Duration::ZERO);

    assert_eq!(handle_all(&worker.consumer).await, "a");
    assert_eq!(worker.consumer.stats().errors, 0);
}

#[tokio::test(start_paused = true)]
async fn an_original_replaces_a_copy_that_cannot_be_read_again() {
    // The copy is dropped from memory while it is postponed, or while it waits behind a postponed job.
    for (payloads, expected) in [("aa", "a"), ("baa", "ba")] {
        let worker = Worker::new().await;
        worker.link.faults(|faults| faults.rejects_acks = true);
        let records = payloads.chars().map(|payload| job(payload.to_string()));
        let ids = worker.jobs.append(records.collect()).await;
        pass(LEASE / 5).await;
        let running = worker.take().await;
        pass(LEASE / 5).await;
        worker.link.faults(|faults| faults.rejects_acks = false);

        // More than half of the buffer.
        worker
            .jobs
            .append_one(Record::new(vec![0; 600_000]))
            .await
            .unwrap();
        let large = worker.take().await;
        worker.consumer.retry_after(&running, LEASE);
        worker.consumer.ack(&large);
        worker.lose(*ids.last().unwrap().as_ref().unwrap()).await;

        assert_eq!(handle_all(&worker.consumer).await, expected);
        assert_eq!((worker.consumer.stats().lost, worker.waiting().await), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn originals_are_acknowledged_with_their_copy_and_do_not_delay_a_close() {
    for (is_done, left, runs) in [(true, 0, ""), (false, 2, "a")] {
        let worker = Worker::new().await;
        append(&worker.jobs, "aaaaa").await;
        worker.fail_briefly().await;
        let copy = worker.take().await;
        assert_eq!(worker.waiting().await, 2);

        if is_done {
            worker.consumer.ack(&copy);
        } else {
            worker.consumer.retry_after(&copy, LEASE);
        }
        timeout(LEASE / 5, worker.consumer.close())
            .await
            .unwrap()
            .unwrap();

        assert_eq!(worker.jobs.waiting("indexers").await.unwrap(), left);
        assert_eq!(handle_all(&join(&worker.jobs).await).await, runs);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_arrives_after_the_outage_releases_all_originals() {
    let worker = Worker::new().await;
    append(&worker.jobs, "b").await;
    let _running = worker.take().await;

    worker.link.faults(|faults| faults.rejects_acks = true);
    append(&worker.jobs, "aaa").await;
    worker.link.faults(|faults| faults.rejects_acks = false);
    assert_eq!(worker.waiting().await, 4);

    // The next failure holds them back again.
    worker.link.faults(|faults| faults.rejects_acks = true);
    append(&worker.jobs, "a").await;
    worker.link.faults(|faults| faults.rejects_acks = false);
    assert_eq!(worker.waiting().await, 5);

    append(&worker.jobs, "aa").await;
    assert_eq!(worker.waiting().await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_is_idle_while_it_holds_an_original_whose_acknowledgement_was_lingering() {
    let jobs = Memory::new("jobs");
    let link = Link::to(&jobs);
    let options = Options::new().skip_copies().lease(LEASE).linger(LEASE);
    let consumer = Consumer::join(&link, "indexers", options).await.unwrap();
    append(&jobs, "aa").await;
    let _running = consumer.take(1).await.unwrap();
    pass(LEASE / 10).await;

    let worker = Worker { jobs, link, consumer };
    worker.fail_briefly().await;
    worker.link.faults(|faults| faults.exchanges = 0);

    // A paused clock does not advance by itself while a task is busy.
    for _ in 0..1_000 {
        tokio::time::advance(LEASE / 500).await;
    }
    let exchanges = worker.link.faults(|faults| faults.exchanges);
    assert!(exchanges < 100, "{exchanges} exchanges");
}
