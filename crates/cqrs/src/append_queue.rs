//! The queue of appends to one shard, for stores that write concurrent appends in one transaction (group
//! commit).
//!
//! The first caller starts a worker task, which takes batches from the queue until it is empty.

use backends::{
    Error, ErrorKind, Result,
    queue::{Full, Queue, Worker, abandoned},
};
use tokio::sync::oneshot;

use crate::{AppendError, Appended, NewEvents, StreamId};

/// The maximum number of appends that wait for one shard.
const MAX_WAITING: usize = 16_384;

pub(crate) type Response = Result<Appended, AppendError>;

pub(crate) struct PendingAppend {
    pub(crate) stream: StreamId,
    pub(crate) expected: u64,
    pub(crate) events: NewEvents,
    pub(crate) response: oneshot::Sender<Response>,
}

pub(crate) type AppendQueue = Queue<PendingAppend>;
pub(crate) type AppendWorker = Worker<PendingAppend>;

/// Adds an append to the queue of a shard, and waits for its response. Calls `spawn_worker` if no task
/// executes the appends.
pub(crate) async fn append(
    backend: &'static str,
    shard: u32,
    queue: &AppendQueue,
    stream: &StreamId,
    expected: u64,
    events: &NewEvents,
    spawn_worker: impl FnOnce(AppendWorker),
) -> Response {
    let (response, receiver) = oneshot::channel();
    let job = PendingAppend {
        stream: stream.clone(),
        expected,
        events: events.clone(),
        response,
    };

    // `push` returns a worker only to the caller that has to start it.
    match queue.push(job, MAX_WAITING) {
        Ok(Some(worker)) => spawn_worker(worker),
        Ok(None) => {}
        Err(Full) => {
            let text = format!("{MAX_WAITING} appends wait for shard {shard}");
            return Err(Error::new(ErrorKind::Overloaded, backend, "append", text).into());
        }
    }

    receiver
        .await
        .unwrap_or_else(|_| Err(abandoned(backend, "append").into()))
}

/// Responds to all jobs with the same error.
pub(crate) fn fail(jobs: Vec<PendingAppend>, backend: &'static str, error: &Error) {
    let text = error.to_string();
    for job in jobs {
        let copy = Error::new(error.kind(), backend, "append", &*text).with_retry(error.retry());
        // A caller that is gone needs no response.
        let _ = job.response.send(Err(copy.into()));
    }
}
