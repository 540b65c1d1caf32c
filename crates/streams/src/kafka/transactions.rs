//! Waits for the transactions that other programs have open in a stream's topic.
//!
//! Consumers see a partition end at the first record of its oldest open transaction, the *last stable offset*. A group
//! that starts there receives all later records, including those that were appended outside of the transaction.

use std::{sync::Arc, thread, time::Duration};

use backends::{
    __private::{
        excerpt,
        kafka::{blocking, list_offsets},
    },
    Error, ErrorKind, Result,
};
use rdkafka::{Offset, consumer::BaseConsumer, error::KafkaResult};
use tokio::time::Instant;

use super::{BACKEND, Inner};

pub(super) const OP: &str = "wait_for_transactions";
const MAX_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Inner {
    /// Waits until the transactions that have appended so far have ended.
    pub(super) async fn wait_for_transactions(self: &Arc<Self>) -> Result<()> {
        let shared = Arc::clone(self);
        let open = blocking(OP, move || shared.find_lasting_transaction()).await;
        let Some((partition, offset)) = open.map_err(Error::mark_idempotent)? else {
            return Ok(());
        };

        let text = format!(
            "a transaction is still open at offset {offset} in partition {partition} of {}, and hides the later \
             records: try again when its producer has ended it, or after its transaction.timeout.ms",
            excerpt(&self.name)
        );
        Err(Error::new(ErrorKind::Conflict, BACKEND, OP, text))
    }

    /// Returns the partition and the first offset of a transaction that is open now, and does not end in time. Blocks.
    fn find_lasting_transaction(&self) -> KafkaResult<Option<(i32, i64)>> {
        // librdkafka sets the isolation level for a whole client.
        let client = |isolation| -> KafkaResult<BaseConsumer> {
            let mut config = self.kafka.client_config();
            config.set("isolation.level", isolation).create()
        };
        let (uncommitted, committed) = (client("read_uncommitted")?, client("read_committed")?);

        let partitions: Vec<i32> = (0..self.current_partitions(&uncommitted)?).collect();
        let timeout = self.kafka.request_timeout();
        let ends_for = |client| list_offsets(client, &self.name, &partitions, Offset::End, timeout);

        // The ends are read only once, so transactions that begin later do not prolong the wait.
        let ends = ends_for(&uncommitted)?;
        let deadline = Instant::now() + MAX_WAIT;
        loop {
            let is_last_try = Instant::now() >= deadline;
            let mut stable = (0..).zip(ends_for(&committed)?).zip(&ends);
            let open =
                stable.find_map(|((partition, offset), end)| (offset < *end).then_some((partition, offset)));

            if open.is_none() || is_last_try {
                return Ok(open);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
