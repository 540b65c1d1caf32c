//! Copies a stream to another one, such as from an outbox in PostgreSQL to Kafka.

use std::{future::pending, pin::pin, time::Duration};

use backends::{Backoff, Result, Retry};
use tokio::{select, time::sleep};

use crate::{Consumer, Delivery, Options, Record, Stream};

const ID: &str = "relay-id";
const REDELIVERED: &str = "relay-redelivered";
/// The most records of one append.
const BATCH: usize = 1_000;
/// Appends have time-outs of their own. A partition stays with this process until they have ended, so that no
/// other one repeats a record without knowing it.
const PATIENCE: Duration = Duration::from_secs(3_600);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);

/// Appends the records of `from` to `to`, each at least once and in the order of its key, until `stop` is
/// ready, such as `tokio::signal::ctrl_c()`, or `from` is closed. With an outbox in PostgreSQL, other
/// services receive what a transaction has appended:
///
/// ```no_run
/// # async fn f(outbox: streams::Memory, topic: streams::Memory) -> streams::Result<()> {
/// streams::relay(&outbox, "relay", &topic, tokio::signal::ctrl_c()).await
/// # }
/// ```
///
/// Any number of processes may call it. They are consumers of `group`: they share the partitions of `from`,
/// and take over those of a process that ends. If `from` has one partition, one process works and the others
/// stand by.
///
/// Each copy has the header `relay-id`, which is the same if a record is copied again. A copy that may not be
/// the first one has the header `relay-redelivered`, too. A consumer that has to handle each record once
/// looks up the ids of these alone.
///
/// A record that `to` refuses is tried again, and the later ones of its key wait. With the feature `tracing`,
/// each failure is a warning.
///
/// # Errors
///
/// The errors of [`Consumer::join`] and [`Consumer::close`].
///
/// # Cancel safety
///
/// Cancel safe. Other processes take over when the lease of 5 s has ended, and mark the copies that may be
/// repetitions.
pub async fn relay(from: &impl Stream, group: &str, to: &impl Stream, stop: impl Future) -> Result<()> {
    let options = Options::new()
        .handling(PATIENCE)
        .drain(PATIENCE)
        .pauses(FIRST_PAUSE, LONGEST_PAUSE);
    let relay = Relay(Consumer::join(from, group, options).await?);
    let consumer = &relay.0;
    let mut stop = pin!(stop);

    // Records whose last append may have succeeded. They stay here until it surely has.
    let mut unsure: Vec<Delivery> = Vec::new();
    let mut backoff = BACKOFF;
    loop {
        let pause = async {
            match unsure.len() {
                0 => pending().await,
                _ => sleep(backoff.pause()).await,
            }
        };

        let taken = select! {
            biased;
            _ = &mut stop => break,
            taken = consumer.take(BATCH), if unsure.len() < BATCH => match taken {
                Ok(taken) => taken,
                Err(_) => break,
            },
            () = pause => Vec::new(),
        };

        let old = unsure.len();
        let batch: Vec<_> = unsure.drain(..).chain(taken).collect();
        let copies = batch
            .iter()
            .enumerate()
            .map(|(place, delivery)| copy(from, delivery, place < old))
            .collect();

        for (place, (delivery, appended)) in batch.into_iter().zip(to.append(copies).await).enumerate() {
            match appended {
                Ok(_) => {
                    consumer.ack(&delivery);
                    backoff = BACKOFF;
                }
                Err(error) if place < old || error.retry() == Retry::Ambiguous => {
                    consumer.shared.telemetry.failed(
                        delivery.place(),
                        delivery.attempt(),
                        &error.to_string(),
                    );

                    consumer.extend(&delivery);
                    unsure.push(delivery);
                }
                Err(error) => _ = consumer.fail(&delivery, &error.to_string()),
            }
        }
    }

    if unsure.is_empty() {
        consumer.close().await
    } else {
        Ok(())
    }
}

/// A consumer that ends as after a crash, unless it was closed. Its successor then knows that records may
/// have been copied.
struct Relay(Consumer);

impl Drop for Relay {
    fn drop(&mut self) {
        self.0.crash();
    }
}

fn copy(from: &impl Stream, delivery: &Delivery, is_unsure: bool) -> Record {
    let record = delivery.record();
    // A copy of a copy keeps its first id.
    let copy = match record.header(ID) {
        Some(_) => record.clone(),
        None => record
            .clone()
            .with_header(ID, format!("{}/{}", from.name(), delivery.place())),
    };

    if is_unsure || delivery.attempt() > 1 {
        copy.with_header(REDELIVERED, "true")
    } else {
        copy
    }
}
