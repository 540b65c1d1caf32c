//! Commits of a group's offsets whose reply you can check for later. The safe interface of librdkafka (the driver)
//! either waits without a deadline, or never reports the reply.

use std::{ops::Deref, ptr, sync::Arc, time::Duration};

use rdkafka::{
    ClientContext as _, TopicPartitionList, bindings,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer as _},
    error::{IsError as _, KafkaError, KafkaResult},
    types::RDKafkaRespErr,
};
use tokio::time::Instant;

use super::rebalance::{Rebalances, commit_timeout_ms};

type Member = BaseConsumer<Rebalances>;

/// Sends the periodic commits of a group member, without waiting for their replies.
///
/// The driver continues a rebalance only while no commit is in flight. If the brokers take longer to reply than the
/// interval between commits, overlapping commits would stall the group. So check [`is_ready`](Self::is_ready) first.
///
/// This keeps the consumer of the last commit alive, so drop it before the consumer.
#[derive(Default)]
pub struct AsyncCommits {
    /// The last commit, and when its reply counts as lost.
    pending: Option<(PendingCommit<Arc<Member>>, Instant)>,
}

/// A commit that was sent, with the queue in which its reply arrives.
pub(super) struct PendingCommit<C> {
    queue: *mut bindings::rd_kafka_queue_t,
    /// Keeps the client alive as long as its queue.
    consumer: C,
}

impl AsyncCommits {
    /// Returns `true` if the last commit has ended, or has had no reply for as long as a synchronous commit waits.
    /// Does not block.
    pub fn is_ready(&mut self) -> bool {
        let Some((commit, deadline)) = &self.pending else {
            return true;
        };

        match commit.reply(0) {
            None if Instant::now() < *deadline => return false,
            // The driver logs a failure itself only if nobody asks for the reply.
            Some(Err(error)) => {
                let context = commit.consumer.context();
                let message = format!(
                    "{error}, for {:?}",
                    commit.consumer.assignment().unwrap_or_default()
                );
                context.log(RDKafkaLogLevel::Warning, "COMMITFAIL", &message);
            }
            None | Some(Ok(())) => {}
        }

        self.pending = None;
        true
    }

    /// Sends a commit. Does not block.
    ///
    /// # Errors
    ///
    /// Fails if the consumer has no group. An error of the brokers is only logged.
    pub fn send(&mut self, consumer: &Arc<Member>, offsets: &TopicPartitionList) -> KafkaResult<()> {
        let timeout = Duration::from_millis(commit_timeout_ms(consumer).unsigned_abs().into());
        let commit = PendingCommit::send(Arc::clone(consumer), offsets)?;
        self.pending = Some((commit, Instant::now() + timeout));
        Ok(())
    }
}

crate::impl_debug!(AsyncCommits {
    is_pending: pending.is_some()
});

#[expect(unsafe_code, reason = "the Rust bindings have no commit with a queue")]
impl<C: Deref<Target = Member>> PendingCommit<C> {
    pub(super) fn send(consumer: C, offsets: &TopicPartitionList) -> KafkaResult<Self> {
        let client = consumer.client().native_ptr();

        // SAFETY: `consumer` keeps the client alive, and the driver copies `offsets`.
        unsafe {
            let queue = bindings::rd_kafka_queue_new(client);
            let commit = Self { queue, consumer };
            let code = bindings::rd_kafka_commit_queue(client, offsets.ptr(), queue, None, ptr::null_mut());
            to_result(code).map(|()| commit)
        }
    }

    /// Waits for the reply, and returns `None` if it does not arrive in time.
    pub(super) fn reply(&self, timeout_ms: i32) -> Option<KafkaResult<()>> {
        // SAFETY: the queue is alive. We own the event, and release it once.
        unsafe {
            let event = bindings::rd_kafka_queue_poll(self.queue, timeout_ms);
            if event.is_null() {
                return None;
            }
            let code = bindings::rd_kafka_event_error(event);
            bindings::rd_kafka_event_destroy(event);
            Some(to_result(code))
        }
    }
}

#[expect(unsafe_code, reason = "the driver has a lock of its own for each queue")]
// SAFETY: any thread may use a queue.
unsafe impl<C: Send> Send for PendingCommit<C> {}

#[expect(unsafe_code, reason = "the driver counts references to its queue")]
impl<C> Drop for PendingCommit<C> {
    fn drop(&mut self) {
        // SAFETY: we own one reference to the queue. The driver has its own, and discards a late reply.
        unsafe { bindings::rd_kafka_queue_destroy(self.queue) }
    }
}

fn to_result(code: RDKafkaRespErr) -> KafkaResult<()> {
    if code.is_error() {
        Err(KafkaError::ConsumerCommit(code.into()))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::{ClientConfig, Offset, mocking::MockCluster, types::RDKafkaApiKey};
    use testkit::eventually;
    use tokio::time::advance;

    use super::*;

    const LONG: Duration = Duration::from_mins(1);

    #[tokio::test(start_paused = true)]
    async fn the_next_commit_waits_until_the_last_one_is_accepted_refused_or_lost() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("orders", 1, 1).unwrap();
        let consumer = ClientConfig::new()
            .set("bootstrap.servers", brokers.bootstrap_servers())
            .set("group.id", "billing")
            .create_with_context(Rebalances::default());
        let consumer = Arc::new(consumer.unwrap());
        let mut offsets = TopicPartitionList::new();
        offsets
            .add_partition_offset("orders", 0, Offset::Offset(1))
            .unwrap();

        let mut commits = AsyncCommits::default();
        assert!(commits.is_ready());
        commits.send(&consumer, &offsets).unwrap();
        eventually(LONG, "the commit is accepted", || commits.is_ready());
        assert_eq!(
            consumer.committed_offsets(offsets.clone(), LONG),
            Ok(offsets.clone())
        );

        let refusal = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_OFFSET_METADATA_TOO_LARGE];
        brokers.request_errors(RDKafkaApiKey::OffsetCommit, &refusal);
        commits.send(&consumer, &offsets).unwrap();
        eventually(LONG, "the commit is refused", || commits.is_ready());

        // The driver's default session timeout is 45 s.
        brokers.broker_round_trip_time(1, LONG).unwrap();
        commits.send(&consumer, &offsets).unwrap();
        advance(Duration::from_secs(44)).await;
        assert!(!commits.is_ready());
        advance(Duration::from_secs(1)).await;
        assert!(commits.is_ready());

        // The consumer cannot close before the commit has ended.
        brokers.broker_round_trip_time(1, Duration::ZERO).unwrap();
        brokers.broker_down(1).unwrap();
        brokers.broker_up(1).unwrap();
    }
}
