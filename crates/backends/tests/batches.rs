//! The schedule of batches, with a server that only takes time. Time is the paused clock of the runtime.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    hash::Hash,
    sync::{Arc, Mutex},
    time::Duration,
};

use backends::__private::postgres::batches::{BatchQueue, Executor};
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{Instant, sleep},
};

const ROUND_TRIP: Duration = Duration::from_millis(20);

struct Job {
    key: u32,
    number: u32,
    /// How often the job needs another turn.
    retries: u32,
    reply: oneshot::Sender<()>,
}

struct Server {
    queue: BatchQueue<Job>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    in_flight: usize,
    max_in_flight: usize,
    /// The key and the number of each job that has ended.
    ended: Vec<(u32, u32)>,
}

impl Executor for Server {
    type Job = Job;

    const MAX_BATCH: usize = 100;

    fn key(job: &Job) -> Option<impl Hash> {
        Some(job.key)
    }

    fn size(_: &Job) -> usize {
        0
    }

    async fn execute(self: Arc<Self>, jobs: Vec<Job>) -> Vec<Job> {
        self.begin_batch();
        sleep(ROUND_TRIP).await;

        let mut seen = self.seen.lock().unwrap();
        seen.in_flight -= 1;

        let mut retries = Vec::new();
        for mut job in jobs {
            if job.retries > 0 {
                job.retries -= 1;
                retries.push(job);
            } else {
                seen.ended.push((job.key, job.number));
                job.reply.send(()).unwrap();
            }
        }
        retries
    }
}

impl Server {
    fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            queue: BatchQueue::new(capacity),
            seen: Mutex::default(),
        })
    }

    fn begin_batch(&self) {
        let mut seen = self.seen.lock().unwrap();
        seen.in_flight += 1;
        seen.max_in_flight = seen.max_in_flight.max(seen.in_flight);
    }

    /// Returns `None` if the queue is full.
    fn push(self: &Arc<Self>, key: u32, number: u32, retries: u32) -> Option<oneshot::Receiver<()>> {
        let (reply, ended) = oneshot::channel();
        let job = Job {
            key,
            number,
            retries,
            reply,
        };
        self.queue.push(self, job).ok().map(|()| ended)
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_call_waits_for_nothing_but_its_round_trip() {
    let server = Server::new(1);
    let started = Instant::now();
    for number in 0..10 {
        server.push(0, number, 0).unwrap().await.unwrap();
    }

    assert_eq!(started.elapsed(), 10 * ROUND_TRIP);
}

#[tokio::test(start_paused = true)]
async fn calls_of_many_callers_take_little_more_than_a_round_trip() {
    const CALLS: u32 = 100;

    let server = Server::new(64);
    let started = Instant::now();

    let mut callers = JoinSet::new();
    for key in 0..64 {
        let server = Arc::clone(&server);
        callers.spawn(async move {
            sleep(Duration::from_millis(key.into())).await;
            for number in 0..CALLS {
                server.push(key, number, 0).unwrap().await.unwrap();
            }
        });
    }
    callers.join_all().await;

    let call = started.elapsed() / CALLS;
    assert!(call < ROUND_TRIP * 6 / 5, "{call:?}");
    assert!(server.seen.lock().unwrap().max_in_flight <= 12);
}

#[tokio::test(start_paused = true)]
async fn a_key_keeps_its_order_and_delays_no_other() {
    let server = Server::new(10);
    let slow = server.push(1, 0, 1).unwrap();
    sleep(ROUND_TRIP / 4).await;

    let behind = server.push(1, 1, 0).unwrap();
    let started = Instant::now();
    server.push(2, 0, 0).unwrap().await.unwrap();
    assert_eq!(started.elapsed(), ROUND_TRIP);

    slow.await.unwrap();
    behind.await.unwrap();
    assert_eq!(server.seen.lock().unwrap().ended, [(2, 0), (1, 0), (1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn jobs_that_are_held_back_do_not_grow_without_bound() {
    let server = Server::new(1_000);
    let mut accepted = vec![server.push(0, 0, 0).unwrap()];

    // No time passes, apart from the interval after the first batch. So that batch does not end.
    sleep(ROUND_TRIP / 4).await;
    for number in 1..20_000 {
        accepted.extend(server.push(0, number, 0));
        tokio::task::yield_now().await;
    }
    assert!(accepted.len() < 6_000, "{}", accepted.len());

    for ended in accepted {
        ended.await.unwrap();
    }
    assert!(server.seen.lock().unwrap().ended.is_sorted());
}
