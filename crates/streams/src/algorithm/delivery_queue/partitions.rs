//! What becomes of a queue's entries when its partitions are revoked or lost.

use super::{DeliveryQueue, QueuedEntry, extract};

impl DeliveryQueue {
    /// Drops the delivered entries of all other partitions, because other members now handle them. Returns whether
    /// there were any.
    pub(crate) fn drop_lost_partitions(&mut self, partitions: &[u32]) -> bool {
        let was_any_interrupted = self.interrupt(|partition| !partitions.contains(&partition), false);
        self.changed_attempts
            .retain(|id, _| partitions.contains(&id.partition));
        was_any_interrupted
    }

    /// Takes the entries of the affected partitions away from their handlers, and drops their unwritten dead letters.
    /// Unless `is_orderly` is set, the attempts count as crashes. Returns whether any handler was interrupted.
    pub(crate) fn interrupt(&mut self, is_affected: impl Fn(u32) -> bool, is_orderly: bool) -> bool {
        let interrupted = self.in_flight.take_back(|item| is_affected(item.id.partition));
        for item in &interrupted {
            self.retries.ended(item);
            let attempts = if is_orderly {
                item.attempts.stopped()
            } else {
                item.attempts.started(&self.rules.retry)
            };
            self.changed_attempts.insert(item.id, attempts);
            self.forget(item);
        }

        for dead in extract(&mut self.dead, |dead| is_affected(dead.item.id.partition)) {
            self.forget(&dead.item);
        }
        !interrupted.is_empty()
    }

    /// Whether a handler has an entry of the partition.
    pub(crate) fn is_handling(&self, partition: u32) -> bool {
        !self.in_flight.is_partition_idle(partition)
    }

    /// Whether no entry of the partition is being handled, or waits to be stored as acknowledged or as a dead
    /// letter.
    pub(crate) fn is_partition_idle(&self, partition: u32) -> bool {
        self.in_flight.is_partition_idle(partition)
            && !self.acks.iter().any(|id| id.partition == partition)
            && !self.dead.iter().any(|dead| dead.item.id.partition == partition)
    }

    /// Delivers only entries of these partitions from now on, and returns how many others were dropped.
    pub(crate) fn set_assigned(&mut self, partitions: &[u32]) -> usize {
        let has_lost_any = self
            .assigned
            .iter()
            .any(|partition| !partitions.contains(partition));
        self.assigned = partitions.to_vec();

        if !has_lost_any {
            return 0;
        }

        let is_assigned = |item: &QueuedEntry| partitions.contains(&item.id.partition);
        let len_before = self.len();

        for lane in self.lanes.values_mut() {
            lane.remove_waiting(|id| !partitions.contains(&id.partition), &mut self.usage);
        }
        self.remove_empty_lanes();

        let mut new_entries = extract(&mut self.ready, |item| !is_assigned(item));
        new_entries.extend(extract(&mut self.unloaded_retries, |item| !is_assigned(item)));
        let (started_retries, waiting_retries) = self.retries.remove(|item| !is_assigned(item));

        // No handler got these, so roll back the attempts that were stored for them.
        self.changed_attempts
            .extend(started_retries.iter().map(|item| (item.id, item.attempts)));
        for item in new_entries.iter().chain(&started_retries).chain(&waiting_retries) {
            self.forget(item);
        }

        len_before - self.len()
    }
}
