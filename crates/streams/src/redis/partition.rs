//! A partition that a member of a group owns on Redis.
//!
//! The server keeps an entry that it has delivered as *pending* for that consumer until it is acknowledged.
//! The owner of a partition *claims* the pending entries that it does not have, before it reads new ones.
//!
//! A *late read* reaches the server after its sender has lost the partition, or has stopped waiting for the
//! reply. The server still executes it, so the owner's next read skips those entries.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use super::{attempts::AttemptHash, reclaim::Sweep};
use crate::Position;

/// How long a late read is expected after a takeover or a failed read. Checking costs one command per read.
const MAX_READ_DELAY: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(super) struct AssignedPartition {
    pub(super) number: u32,
    /// Pending entries from this position on are still to be claimed; `None` once all are claimed.
    pub(super) first_unclaimed: Option<Position>,
    /// The last entry that was received. Later entries that are pending under this member's name were in a
    /// lost reply.
    pub(super) last_received: Option<Position>,
    /// The entries that were received, and whose acknowledgements are not stored. If others are pending under
    /// this member's name, a restore or a failover has lost their acknowledgements.
    pub(super) held: BTreeSet<Position>,
    pub(super) attempts: AttemptHash,
    /// The value of `last_received` at the previous clean-up.
    pub(super) received_at_cleanup: Option<Position>,
    pub(super) sweep: Sweep,
    /// Until this time, each read checks that no late read came before it.
    pub(super) check_reads_until: Instant,
}

impl AssignedPartition {
    /// A partition whose pending entries are all still to be claimed.
    pub(super) fn new(number: u32, attempts_key: String) -> Self {
        Self {
            number,
            first_unclaimed: Some(Position::default()),
            last_received: None,
            held: BTreeSet::new(),
            attempts: AttemptHash::new(attempts_key),
            received_at_cleanup: None,
            sweep: Sweep::default(),
            check_reads_until: Instant::now() + MAX_READ_DELAY,
        }
    }

    pub(super) fn mark_received(&mut self, position: Position) {
        self.last_received = self.last_received.max(Some(position));
    }

    /// Claims what is pending behind the last received entry before anything else is read.
    pub(super) fn recover_lost_reply(&mut self) {
        let from = self.last_received.map_or(Position::default(), Position::next);
        self.first_unclaimed = Some(self.first_unclaimed.map_or(from, |unclaimed| unclaimed.min(from)));
        self.check_reads_until = Instant::now() + MAX_READ_DELAY;
    }
}
