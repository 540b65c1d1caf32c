//! Waits until a new consumer group has shared out the partitions of its stream.
//!
//! The first consumer of a group gets all partitions, and hands some over when others join. That takes
//! seconds, in which nobody reads these partitions. A run that began earlier would measure this pause.
//!
//! A consumer does not tell which partitions it has. So *probes*, entries that belong to no publisher of the
//! run, are sent to all partitions until each consumer receives some.

use std::time::Duration;

use streams::{Consumer, Result, Stream};
use tokio::time::{sleep, timeout};

use crate::payload;

/// Each probe has another key. So many keys reach all partitions.
const PROBES: u32 = 256;
/// So many rounds of probes in a row have to reach all consumers. The first of them may have begun before the
/// last handover, and so does not show that the previous owner reads again.
const BALANCED_ROUNDS: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After this time, the run begins anyway, and its report shows what is wrong.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until each consumer has a partition, or each of the `partitions` has a consumer of its own.
pub(crate) async fn wait_for_balance(
    stream: &impl Stream,
    consumers: &[Consumer],
    partitions: u32,
) -> Result<()> {
    let expected_receivers = consumers.len().min(partitions as usize);
    let probing = async {
        let mut balanced_rounds = 0;
        while balanced_rounds < BALANCED_ROUNDS {
            let receivers = probe(stream, consumers).await?;
            balanced_rounds = if receivers >= expected_receivers {
                balanced_rounds + 1
            } else {
                0
            };
        }
        Ok(())
    };

    timeout(TIMEOUT, probing).await.unwrap_or(Ok(()))
}

/// Appends probes and consumes all of them. Returns the number of consumers that have received any.
async fn probe(stream: &impl Stream, consumers: &[Consumer]) -> Result<usize> {
    // The ids of real publishers count up from 0, and stay far below these.
    let probes = (0..PROBES).map(|index| payload::record(u32::MAX - index, 1, payload::HEADER_BYTES));
    for appended in stream.append(probes.collect()).await {
        appended?;
    }

    let mut received = vec![0; consumers.len()];
    while received.iter().sum::<usize>() < PROBES as usize {
        sleep(POLL_INTERVAL).await;

        for (consumer, count) in consumers.iter().zip(&mut received) {
            let probes = consumer.try_take(PROBES as usize);
            consumer.ack_all(&probes);
            *count += probes.len();
        }
    }

    Ok(received.into_iter().filter(|count| *count > 0).count())
}
