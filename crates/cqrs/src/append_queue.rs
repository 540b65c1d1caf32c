//! Appends that wait for their turn, so that concurrent ones go into the log of a shard together.

use backends::{
    Error, ErrorKind, Result,
    queue::{Full, Queue, Worker, abandoned},
};
use tokio::sync::oneshot;

use crate::{AppendError, Appended, NewEvents, StreamId};

/// The most appends that wait for one shard.
const MOST_WAITING: usize = 16_384;

pub(crate) type Answer = Result<Appended, AppendError>;

pub(crate) struct PendingAppend {
    pub(crate) stream: StreamId,
    pub(crate) expected: u64,
    pub(crate) events: NewEvents,
    pub(crate) answer: oneshot::Sender<Answer>,
}

pub(crate) type AppendQueue = Queue<PendingAppend>;
pub(crate) type AppendWorker = Worker<PendingAppend>;

/// Adds an append to the queue of a shard, and waits for its answer. Calls `spawn` if no task executes the
/// appends.
pub(crate) async fn append(
    backend: &'static str,
    (shard, queue): (u32, &AppendQueue),
    (stream, expected, events): (&StreamId, u64, &NewEvents),
    spawn: impl FnOnce(AppendWorker),
) -> Answer {
    let (answer, answered) = oneshot::channel();
    let job = PendingAppend {
        stream: stream.clone(),
        expected,
        events: events.clone(),
        answer,
    };

    match queue.push(job, MOST_WAITING) {
        Ok(Some(worker)) => spawn(worker),
        Ok(None) => {}
        Err(Full) => {
            let text = format!("{MOST_WAITING} appends wait for shard {shard}");
            return Err(Error::new(ErrorKind::Overloaded, backend, "append", text).into());
        }
    }

    answered
        .await
        .unwrap_or_else(|_| Err(abandoned(backend, "append").into()))
}

/// Answers all jobs with the same error.
pub(crate) fn fail(jobs: Vec<PendingAppend>, backend: &'static str, error: &Error) {
    let text = error.to_string();
    for job in jobs {
        let again = Error::new(error.kind(), backend, "append", &*text).with_retry(error.retry());
        let _ = job.answer.send(Err(again.into()));
    }
}
