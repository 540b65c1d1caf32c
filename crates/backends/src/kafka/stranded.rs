//! Detects members of a group that are *stranded*: their coordinator has moved, and librdkafka (the driver) keeps
//! trying its old address.
//!
//! Usually the member's session ends, and `JoinWatch` notices that. But the driver ends no session during a
//! rebalance. It does not tell which address it is trying either, so we test whether a new client does any better.

use std::time::Duration;

use rdkafka::{
    ClientConfig, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext},
};

use super::{drop_later, join::has_member_id, rebalance::Rebalances};

/// How many checks each probe gets to reach the coordinator. They are 5 s apart.
const CHECKS_PER_PROBE: u32 = 2;
/// One is not enough, because it may just have been the first to reconnect after an outage.
const REQUIRED_SUCCESSES: u32 = 2;
/// How long the driver's main thread may take to reply.
const REPLY_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct CoordinatorWatch {
    /// Whether the member has ever had an id. It can lose that during a rebalance, and still hold its partitions.
    has_joined: bool,
    /// How many checks in a row have found the member connected to a broker, but not to its coordinator.
    misses: u32,
    /// A client that looks for the coordinator without joining. It is used once, since it keeps the address too.
    probe: Option<BaseConsumer>,
    /// How many probes in a row have reached the coordinator.
    successes: u32,
}

impl CoordinatorWatch {
    /// Notes in the context of `member` whether it is stranded.
    pub(super) fn check(
        &mut self,
        member: &BaseConsumer<Rebalances>,
        config: &ClientConfig,
        is_connected: bool,
    ) {
        self.has_joined = self.has_joined || has_member_id(member);
        let is_miss = is_connected && self.has_joined && !has_coordinator(member);
        self.misses = if is_miss { self.misses + 1 } else { 0 };
        if !self.misses.is_multiple_of(CHECKS_PER_PROBE) {
            return;
        }

        let is_success = is_miss && self.probe.as_ref().is_some_and(has_coordinator);
        self.successes = if is_success { self.successes + 1 } else { 0 };
        let is_stranded = self.successes >= REQUIRED_SUCCESSES;
        member.context().set_stranded(is_stranded);

        if let Some(probe) = self.probe.take() {
            drop_later(probe);
        }
        if is_miss {
            self.probe = config.create().ok();
        }
    }
}

/// This sends no request. The driver answers an empty query itself, but only while it is connected to the coordinator.
fn has_coordinator(consumer: &BaseConsumer<impl ConsumerContext>) -> bool {
    let reply = consumer.committed_offsets(TopicPartitionList::new(), REPLY_TIMEOUT);
    reply.is_ok()
}
