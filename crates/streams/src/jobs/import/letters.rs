//! Turns the dead letters of 0.2 into dead jobs, beside the import of the other jobs.

use std::sync::Arc;

use backends::{ErrorKind, Result};
use tokio::{
    select,
    sync::{Notify, watch},
    time::sleep,
};

use super::BACKOFF;
use crate::{
    DeadLetter, DeadLetters, Stream, dead,
    jobs::{
        GROUP,
        outage::OutageTracker,
        queue::Queue,
        store::{NewJob, Origin, Store},
        time::from_system_time,
    },
};

/// Imports all letters whenever `due` is notified, until the sender of `stop` is dropped.
///
/// Every error is retried. Even `Closed` may only mean that another reader has closed the letters' stream.
pub(super) async fn import(
    queue: Arc<Queue>,
    store: Arc<dyn Store>,
    due: Arc<Notify>,
    mut stop: watch::Receiver<()>,
) {
    let mut outage = OutageTracker::new(&queue, "import", BACKOFF);

    loop {
        select! {
            biased;
            _ = stop.changed() => return,
            () = due.notified() => {}
        }

        match import_all(&queue, &*store, &stop).await {
            Ok(()) => outage.succeeded(),
            Err(_) if stop.has_changed().is_err() => return,
            Err(error) => select! {
                _ = stop.changed() => return,
                () = sleep(outage.failed(&error)) => due.notify_one(),
            },
        }
    }
}

async fn import_all(queue: &Queue, store: &dyn Store, stop: &watch::Receiver<()>) -> Result<()> {
    let (Some(legacy), Some(letters)) = (store.legacy(), queue.letters().await?) else {
        return Ok(());
    };
    if letters.waiting(dead::GROUP).await? == 0 {
        return Ok(());
    }

    // This stops only between batches, so that a shutdown repeats none.
    let push = |letters: &[DeadLetter]| {
        let jobs = letters.iter().map(letter_to_job).collect();
        async move {
            if stop.has_changed().is_err() {
                return Err(queue.error(ErrorKind::Closed, "import", "the worker is stopping"));
            }
            store.push(jobs).await
        }
    };
    let stream = legacy.stream().await?;
    DeadLetters::new(&letters, &stream).hand_over(GROUP, push).await
}

fn letter_to_job(letter: &DeadLetter) -> NewJob {
    // With its maximum age, a job that was given up for it would die again at its retry.
    let record = letter.record.clone().without_headers(crate::expiry::EXPIRES_AT);

    let mut job = NewJob::new(Origin::Letter, record);
    job.time = letter.time.map_or(0, from_system_time);
    (job.attempts, job.failures) = (letter.origin.attempts, letter.origin.attempts);
    job.error.clone_from(&letter.origin.reason);
    job
}
