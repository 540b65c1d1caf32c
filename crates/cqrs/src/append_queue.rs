//! The queue of appends to one shard, for stores that write concurrent appends in one transaction (group
//! commit).
//!
//! The first caller starts a worker task, which takes batches from the queue until it is empty.

use backends::{
    __private::queue::{Queue, Worker, abandoned},
    Error, ErrorKind, Result,
};
use tokio::sync::oneshot;

use crate::{AppendError, Appended, NewEvents, StreamId};

/// The maximum number of appends that wait for the shards of a store. Each shard has an equal part, but at least the minimum.
const MAX_WAITING: usize = 262_144;
const MIN_PER_SHARD: usize = 16_384;

pub(crate) type Response = Result<Appended, AppendError>;

pub(crate) struct PendingAppend {
    pub(crate) stream: StreamId,
    pub(crate) expected: u64,
    pub(crate) events: NewEvents,
    pub(crate) response: oneshot::Sender<Response>,
}

pub(crate) type AppendQueue = Queue<PendingAppend>;
pub(crate) type AppendWorker = Worker<PendingAppend>;

impl PendingAppend {
    /// Returns an append, and the future of its response.
    pub(crate) fn new(
        backend: &'static str,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> (Self, impl Future<Output = Response> + use<>) {
        let (response, receiver) = oneshot::channel();
        let append = Self {
            stream: stream.clone(),
            expected,
            events: events.clone(),
            response,
        };

        let response = async move {
            let response = receiver.await;
            response.unwrap_or_else(|_| Err(abandoned(backend, "append").into()))
        };
        (append, response)
    }
}

/// Adds an append to the queue of one of `shards`, or fails it if that is full. Returns a worker if no task executes the
/// appends, which the caller then has to start.
pub(crate) fn push(
    backend: &'static str,
    shard: u32,
    shards: usize,
    queue: &AppendQueue,
    append: PendingAppend,
) -> Option<AppendWorker> {
    let capacity = (MAX_WAITING / shards).max(MIN_PER_SHARD);
    queue.try_push(append, capacity).unwrap_or_else(|append| {
        let text = format!("the queue is full: {capacity} appends are pending for shard {shard}");
        let error = Error::new(ErrorKind::Overloaded, backend, "append", text);
        let _ = append.response.send(Err(error.into()));
        None
    })
}

/// Responds to all jobs with the same error.
pub(crate) fn fail(jobs: Vec<PendingAppend>, error: &Error) {
    for job in jobs {
        // A caller that is gone needs no response.
        let _ = job.response.send(Err(error.clone().into()));
    }
}
