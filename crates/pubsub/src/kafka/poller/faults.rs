//! Faults that persist: Kafka topics that this process cannot or may not read.
//!
//! The driver retries forever, and recovers without help. It reports some errors only once, however. The
//! poller therefore makes it report them again, and treats a fault that is not repeated as over.
//!
//! "The driver" is librdkafka. The [`Poller`] is the thread that polls it for records. A fault reaches
//! subscribers once, as a gap, and fails `health` while it lasts.

use std::time::Duration;

use backends::Retry;
use rdkafka::{TopicPartitionList, consumer::Consumer as _, types::RDKafkaErrorCode as Code};
use tokio::time::Instant;

use super::{Poller, Role};
use crate::{
    Pattern,
    kafka::{
        fault::{Fault, consumer_error},
        names::may_match,
    },
};

/// How often the driver is made to report its errors again. It retries every 5 s itself.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A fault that was not reported for this long is over.
const FAULT_EXPIRY: Duration = Duration::from_secs(20);

impl Poller {
    /// Handles an error that the driver has reported for a partition.
    pub(super) fn on_error(&mut self, topic: &str, partition: i32, code: Code) {
        // Marks the partition for `rewind_failed`, because the driver may skip the record in place of the
        // error.
        if let Some(partition) = self.sources.partition_mut(topic, partition) {
            partition.reader.fail();
        }

        match code {
            // A fatal error ends all subscriptions.
            Code::Fatal => self.hub.close(),
            // The next record does not exist.
            Code::AutoOffsetReset => self.mark_out_of_range(topic, partition),
            _ if consumer_error(code).retry() == Retry::Never => self.add_fault(topic, code),
            // The driver recovers from a transient error by itself.
            _ => {}
        }
    }

    /// Records a fault, and reports it to the subscriptions if it is new.
    fn add_fault(&mut self, topic: &str, code: Code) {
        // For members of a group, the driver does not name the topic. Most members read only one.
        let topic = match self.sources.only_topic() {
            Some(only_topic) if topic.is_empty() => only_topic.into(),
            _ => Box::<str>::from(topic),
        };

        // A topic has at most one fault. A repeated report only renews it.
        let reported_at = Instant::now();
        let mut faults = self.state.faults.lock();
        if let Some(fault) = faults.iter_mut().find(|fault| fault.topic == topic) {
            fault.code = code;
            fault.reported_at = reported_at;
            return;
        }

        if faults.is_empty() {
            // The interval until the first recheck starts now.
            self.faults_checked_at = reported_at;
        }

        let fault = Fault {
            topic,
            code,
            reported_at,
        };

        self.report_fault(&fault, |_| true);
        faults.push(fault);
        self.has_faults = true;
    }

    /// Reports the current faults to a new subscription with this pattern.
    pub(super) fn report_faults(&self, new_pattern: &Pattern) {
        for fault in self.state.faults.lock().iter() {
            self.report_fault(fault, |pattern| pattern == new_pattern);
        }
    }

    /// Reports a gap to the selected subscriptions, if they may match messages of the faulty topic.
    fn report_fault(&self, fault: &Fault, is_selected: impl Fn(&Pattern) -> bool) {
        // A member that its group does not admit yet misses nothing, because the other members get the messages.
        if matches!(
            fault.code,
            Code::InconsistentGroupProtocol | Code::InvalidSessionTimeout
        ) {
            return;
        }

        // The stem is the tokens with which all messages of the Kafka topic begin. Without one, any pattern
        // may be affected.
        let stem = self.names.stem(&fault.topic);
        self.hub.gap_where(fault.cause(), |pattern| match &stem {
            Some(stem) => is_selected(pattern) && may_match(pattern, stem),
            None => is_selected(pattern),
        });
    }

    /// Clears the fault of a topic, after a record of it arrived.
    pub(super) fn clear_fault(&mut self, topic: &str) {
        let mut faults = self.state.faults.lock();
        faults.retain(|fault| *fault.topic != *topic);
        self.has_faults = !faults.is_empty();
    }

    /// Makes the driver report its errors again, and drops faults that are over.
    pub(super) fn recheck_faults(&mut self) {
        if !self.has_faults || self.faults_checked_at.elapsed() < RECHECK_INTERVAL {
            return;
        }

        self.faults_checked_at = Instant::now();

        if self.stalled_since.is_some() {
            // No errors arrive while a subscription is full, so the faults are renewed to keep them from expiring.
            for fault in self.state.faults.lock().iter_mut() {
                fault.reported_at = self.faults_checked_at;
            }

            return;
        }

        // The driver reports only once that it may not look up the group's coordinator.
        if matches!(&self.role, Role::Member(group) if group.joining.is_waiting()) {
            return;
        }

        // A rewind assigns partitions anew, but those of a member are assigned by its group.
        if self.is_member() {
            self.restart_idle_partitions();
        } else {
            self.rewind_failed();
        }

        let mut faults = self.state.faults.lock();
        faults.retain(|fault| fault.reported_at.elapsed() < FAULT_EXPIRY);
        self.has_faults = !faults.is_empty();
    }

    /// Pauses and resumes the partitions without progress since the last check. This makes the driver forget
    /// which errors it has reported for them.
    fn restart_idle_partitions(&mut self) {
        let mut idle = TopicPartitionList::new();
        for (topic, id, partition) in self.sources.partitions_mut() {
            let next_offset = partition.reader.next_offset();
            if partition.last_checked_offset == next_offset {
                idle.add_partition(topic, id);
            }
            partition.last_checked_offset = next_offset;
        }

        // The calls fail only for partitions that are no longer assigned, which report nothing.
        if self.consumer.pause(&idle).is_ok() {
            let _ = self.consumer.resume(&idle);
        }
    }

    /// Rewinds failed partitions to their next record. The driver reports errors that persist again.
    pub(super) fn rewind_failed(&mut self) {
        let mut failed = TopicPartitionList::new();
        for (topic, id, partition) in self.sources.partitions_mut() {
            if let Some(offset) = partition.reader.take_rewind() {
                // This fails only for an invalid offset, which `take_rewind` does not return.
                let _ = failed.add_partition_offset(topic, id, offset);
            }
        }

        if failed.count() > 0 {
            self.reassign(&failed);
        }
    }
}
