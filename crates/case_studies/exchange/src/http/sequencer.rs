//! The handle through which handlers and WebSockets reach the market.
//!
//! One thread, the [`Worker`], owns the market and the journal. The sequencer puts jobs into its queue, which
//! gives all orders one sequence, and waits for their results.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use backends::{Error, ErrorKind, Result};
use service::{Followed, Follower, Problem};
use tokio::{
    sync::{
        mpsc::{self, error::TrySendError},
        oneshot, watch,
    },
    time::{MissedTickBehavior, interval},
};

use super::{
    outbox::Outbox,
    publisher::{Books, Publisher, TICK},
    request::{Accepted, Request},
    worker::{Committed, Job, Worker},
};
use crate::{journal::JournalFile, market::Market, page::Page};

#[derive(Debug)]
pub(super) struct Sequencer {
    jobs: mpsc::Sender<Job>,
    /// The order books as JSON, which the worker publishes for all WebSockets.
    books: Followed<Books, Books>,
    /// The error that has ended the worker.
    failure: watch::Receiver<Option<Error>>,
    /// The limit for each trader, shared with the worker.
    max_open_orders: Arc<AtomicUsize>,
}

/// How many jobs may wait for the worker. Further clients wait until the queue has capacity.
const QUEUE_CAPACITY: usize = 4_096;

impl Sequencer {
    /// Starts the thread of the worker, and the task that makes it publish the market regularly.
    pub(super) fn start(
        market: Market,
        journal: Option<JournalFile>,
        page: Page,
        max_open_orders: usize,
    ) -> Result<Self> {
        let (jobs, queue) = mpsc::channel(QUEUE_CAPACITY);
        let (failure_sender, failure) = watch::channel(None);
        let books = Followed::new();
        let max_open_orders = Arc::new(AtomicUsize::new(max_open_orders));

        let publisher = Publisher::new(&market, page, books.clone());
        let worker = Worker::new(market, journal, publisher, Arc::clone(&max_open_orders));
        let spawned = thread::Builder::new().name("exchange".to_owned()).spawn(move || {
            if let Err(error) = worker.run(queue) {
                failure_sender.send_replace(Some(error));
            }
        });
        if let Err(error) = spawned {
            let text = "no thread can be started";
            return Err(Error::new(ErrorKind::Unavailable, "exchange", "start", text).with_source(error));
        }

        tokio::spawn(send_ticks(jobs.downgrade()));
        Ok(Self {
            jobs,
            books,
            failure,
            max_open_orders,
        })
    }

    pub(super) fn set_max_open_orders(&self, max: usize) {
        self.max_open_orders.store(max, Ordering::Relaxed);
    }

    /// Executes a request, and returns once it is on disk.
    ///
    /// Not cancel safe: a request that was sent is executed even if the call is dropped.
    pub(super) async fn execute(&self, trader: Arc<str>, request: Request) -> Result<Accepted, Problem> {
        let (reply, outcome) = oneshot::channel();
        self.send(Job::Request {
            trader,
            request,
            reply,
        })
        .await?;

        let outcome = outcome.await.map_err(|_| closed())?;
        outcome.map_err(Problem::from)
    }

    /// Queues the requests of a WebSocket. Their outcomes go to its outbox.
    pub(super) async fn submit(
        &self,
        trader: Arc<str>,
        requests: Vec<Request>,
        outbox: Arc<Outbox>,
    ) -> Result<()> {
        self.send(Job::SocketRequests {
            trader,
            requests,
            outbox,
        })
        .await
    }

    /// Sends the open orders of a trader to an outbox, and every change of an order from then on.
    pub(super) async fn subscribe(&self, trader: Arc<str>, outbox: Arc<Outbox>) -> Result<()> {
        self.send(Job::Subscribe { trader, outbox }).await
    }

    /// Pauses or resumes trading, and returns once that is on disk.
    pub(super) async fn set_paused(&self, is_paused: bool) -> Result<()> {
        let (reply, stored) = oneshot::channel();
        self.send(Job::SetPaused { is_paused, reply }).await?;
        stored.await.map_err(|_| closed())?
    }

    /// The newest books: all of them first, then those that change.
    pub(super) fn books(&self) -> Follower<Books, Books> {
        self.books.follow()
    }

    /// Calls `read` in the thread of the worker, on a market with all orders that were acknowledged before.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Market) -> T + Send + 'static,
    ) -> Result<T> {
        self.inspect(|state| read(state.market)).await
    }

    /// Calls `read` in the thread of the worker, once everything that it has executed is on disk.
    pub(super) async fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Committed<'_>) -> T + Send + 'static,
    ) -> Result<T> {
        let (reply, result) = oneshot::channel();
        // Sending the reply fails only if the caller has stopped waiting.
        let job = Job::Read(Box::new(move |state| drop(reply.send(read(state)))));
        self.send(job).await?;
        result.await.map_err(|_| closed())
    }

    /// Waits until the worker ends because the journal cannot be written, and returns that error. Never
    /// returns if the worker ends normally.
    pub(super) async fn failed(&self) -> Error {
        let mut failure = self.failure.clone();
        loop {
            if let Some(error) = &*failure.borrow_and_update() {
                return Error::new(error.kind(), "exchange", "write", error.to_string());
            }

            if failure.changed().await.is_err() {
                // The worker has ended without an error.
                return pending().await;
            }
        }
    }

    /// Executes what has arrived, and refuses all further jobs.
    pub(super) async fn close(&self) {
        let (reply, closed) = oneshot::channel();
        if self.send(Job::Close(reply)).await.is_ok() {
            // An error means that the worker has ended without a reply, so there is nothing more to wait for.
            let _ = closed.await;
        }
    }

    async fn send(&self, job: Job) -> Result<()> {
        self.jobs.send(job).await.map_err(|_| closed())
    }
}

/// Sends a tick regularly. The sender is weak, so that the worker ends when the sequencer is dropped.
async fn send_ticks(jobs: mpsc::WeakSender<Job>) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        let Some(jobs) = jobs.upgrade() else { return };

        // With a full queue the tick is dropped, and the market is published a little later.
        if let Err(TrySendError::Closed(_)) = jobs.try_send(Job::Tick) {
            return;
        }
    }
}

fn closed() -> Error {
    Error::new(
        ErrorKind::Closed,
        "exchange",
        "send",
        "the exchange accepts no more orders",
    )
}
