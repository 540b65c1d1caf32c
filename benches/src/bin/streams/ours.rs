//! Fills a stream, and empties it with a [`Consumer`].

use bench::BoxError;
use peers::server::timed;
use streams::{Consumer, Options, Record, Stream};

use crate::Load;

/// Records per call of `append`.
const APPEND_BATCH: u64 = 1_000;
/// Records per call of `take`.
const TAKE_BATCH: usize = 1_024;

pub(crate) fn record(number: u64, load: Load) -> Record {
    Record::new(vec![b'.'; load.payload]).with_key((number as u32).to_be_bytes().to_vec())
}

pub(crate) async fn fill(stream: &impl Stream, load: Load) -> Result<(), BoxError> {
    for first in (0..load.records).step_by(APPEND_BATCH as usize) {
        let end = load.records.min(first + APPEND_BATCH);
        let records = (first..end).map(|number| record(number, load));

        for result in stream.append(records.collect()).await {
            result?;
        }
    }
    Ok(())
}

pub(crate) async fn join(stream: &impl Stream, load: Load) -> Result<Consumer, BoxError> {
    Ok(Consumer::join(stream, "ours", Options::new().prefetch(load.prefetch)).await?)
}

/// Takes and acknowledges `count` records, and returns their number per second. The time includes storing the
/// acknowledgements, but not leaving the group.
pub(crate) async fn consume(consumer: Consumer, count: u64) -> Result<f64, BoxError> {
    let take_all = async {
        let mut remaining = count;
        while remaining > 0 {
            let taken = consumer.take(TAKE_BATCH).await?;
            // `ack_all` returns the number of records that were acknowledged in time.
            remaining -= consumer.ack_all(&taken) as u64;
        }
        Ok(consumer.flush().await?)
    };

    let per_second = timed(count, take_all).await?;
    consumer.close().await?;
    Ok(per_second)
}
