//! Ties a subscription to its reader, the thread that polls a Kafka consumer for it.

use std::sync::Arc;

use hashbrown::HashMap;

use super::{
    partition_offset::PartitionOffset,
    reader_state::{Command, ReaderState},
    source::{offset_of, partition_number_of},
};
use crate::{Pattern, Position, backend::SubscriptionHook};

/// Lives in a subscription. It tracks the position of the subscription, and notifies the reader when the
/// subscription ends.
pub(super) struct SubscriptionGuard {
    reader: Arc<ReaderState>,
    pattern: Pattern,
    /// The offset of the next message in each partition, by the number that the reader gave the partition.
    next_offsets: HashMap<usize, i64>,
}

impl SubscriptionGuard {
    /// Creates the guard of a subscription that starts at these offsets.
    pub(super) fn new(reader: Arc<ReaderState>, pattern: Pattern, starts: &[PartitionOffset]) -> Self {
        let mut next_offsets = HashMap::with_capacity(starts.len());
        let mut numbers = reader.partition_numbers.lock();
        for start in starts {
            next_offsets.insert(numbers.get_or_assign(start.partition_name()), start.offset);
        }
        drop(numbers);

        Self {
            reader,
            pattern,
            next_offsets,
        }
    }
}

impl SubscriptionHook for SubscriptionGuard {
    fn position(&self) -> Option<Position> {
        // If messages are acknowledged in any order, the reader keeps a log of the acknowledgements for each
        // partition. Only those logs know the first unacknowledged message.
        let ack_logs = self.reader.ack_logs.lock();
        if !ack_logs.is_empty() {
            let offsets = ack_logs.iter().filter_map(|log| {
                // The offset is negative while the start of the partition is unknown.
                let offset = u64::try_from(log.offsets.lock().commit_offset()).ok()?;
                Some((Arc::clone(&log.name), offset))
            });
            return Some(offsets.collect());
        }

        let numbers = self.reader.partition_numbers.lock();
        let offsets = self
            .next_offsets
            .iter()
            .map(|(&number, &offset)| (numbers.name(number), offset as u64));
        Some(offsets.collect())
    }

    /// Moves past the message at `position`, which packs a partition number and an offset.
    fn advance(&mut self, position: u64) {
        self.next_offsets
            .insert(partition_number_of(position), offset_of(position) + 1);
    }
}

impl Drop for SubscriptionGuard {
    fn drop(&mut self) {
        self.reader.send(Command::Leave(self.pattern.clone()));
    }
}

backends::impl_debug!(SubscriptionGuard { pattern });
