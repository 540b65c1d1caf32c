//! A worker on Kafka, where a kind is a stream, and its workers are a group of [`Consumer`]s.

use std::sync::Arc;

use backends::{ErrorKind, HandlerError, HandlerResult, Result};
use tokio::{sync::watch, time::Instant};

use super::{Handler, runner::UNREADABLE};
use crate::{
    Consumer, Delivery,
    jobs::attempt::{Attempt, StopOnDrop},
    telemetry::{self, JobTelemetry},
};

pub(super) async fn process(
    consumer: Arc<Consumer>,
    handler: Handler,
    mut stop: watch::Receiver<()>,
) -> Result<()> {
    let telemetry = JobTelemetry::new(consumer.shared.backend, &consumer.shared.stream);
    let handle = |delivery| handle(&handler, &telemetry, delivery);

    match consumer.process_until(stop.changed(), handle).await {
        // That is normal in a deployment: the next worker gets the unfinished jobs.
        Err(error) if error.kind() == ErrorKind::Timeout => {
            telemetry::jobs_interrupted(&consumer.shared.stream);
            Ok(())
        }
        result => result,
    }
}

async fn handle(handler: &Handler, telemetry: &JobTelemetry, mut delivery: Delivery) -> HandlerResult {
    let (started_at, misreads) = (Instant::now(), delivery.postponements().saturating_add(1));
    let mut guard = StopOnDrop(Some(Attempt::new(None)));
    delivery.job.clone_from(&guard.0);

    let result = match handler(delivery) {
        Ok(handled) => handled.await,
        Err(error) if UNREADABLE.allows_retry(misreads) => {
            Err(HandlerError::transient(error).with_retry_after(UNREADABLE.delay(misreads)))
        }
        Err(error) => Err(error.into()),
    };

    guard.0 = None;
    telemetry.ended(started_at.elapsed());
    result
}
