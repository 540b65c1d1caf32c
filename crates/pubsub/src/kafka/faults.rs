//! Faults that persist: Kafka topics that this process cannot or may not read.
//!
//! The driver retries forever, and recovers without help. It reports some errors only once, however. The
//! poller therefore makes it report them again, and treats a fault that is not repeated as over.
//!
//! "The driver" is librdkafka. The [`Poller`] is the thread that polls it for records. A fault reaches
//! subscribers once, as a gap, and fails `health` while it lasts.

use std::time::Duration;

use backends::{Error, ErrorKind, Retry, rdkafka_0_39::kafka_error};
use rdkafka::{
    TopicPartitionList, consumer::Consumer as _, error::KafkaError, types::RDKafkaErrorCode as Code,
};
use tokio::time::Instant;

use super::{
    BACKEND,
    names::may_match,
    poller::{Poller, Role},
};
use crate::{Cause, Pattern};

/// How often the driver is made to report its errors again. It retries every 5 s itself.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A fault that was not reported for this long is over.
const FAULT_EXPIRY: Duration = Duration::from_secs(20);

/// An error that the driver reported for a topic.
#[derive(Debug)]
pub(super) struct Fault {
    /// The Kafka topic; empty if the driver did not name it.
    topic: Box<str>,
    code: Code,
    reported_at: Instant,
}

impl Fault {
    /// Returns the fault as the error of `health`.
    pub(super) fn error(&self) -> Error {
        let error = kafka_error("health", KafkaError::MessageConsumption(self.code));
        let topic = if self.topic.is_empty() {
            "a Kafka topic"
        } else {
            &*self.topic
        };

        let text = match self.cause() {
            Cause::Forbidden => format!("this process may not read {topic}"),
            _ => format!("{topic} can't be read"),
        };
        Error::new(error.kind(), BACKEND, "health", text).with_source(error)
    }

    fn cause(&self) -> Cause {
        let error = kafka_error("health", KafkaError::MessageConsumption(self.code));
        if error.kind() == ErrorKind::Config {
            Cause::Forbidden
        } else {
            Cause::Unreadable
        }
    }
}

impl Poller {
    /// Records an error. The driver recovers from most of them by itself.
    pub(super) fn on_error(&mut self, topic: &str, partition: i32, code: Code) {
        let source = self.sources.get_mut(topic);
        let failed = source.and_then(|source| source.partitions.get_mut(&partition));
        if let Some(failed) = failed {
            failed.reader.fail();
        }

        // A fatal error ends all subscriptions. `AutoOffsetReset` means that the next record does not exist.
        match code {
            Code::Fatal => return self.hub.close(),
            Code::AutoOffsetReset => return self.mark_out_of_range(topic, partition),
            // A transient error is no fault.
            _ if kafka_error("health", KafkaError::MessageConsumption(code)).retry() != Retry::Never => {
                return;
            }
            _ => {}
        }

        // For members of a group, the driver does not name the topic. Most members have only one.
        let mut names = self.sources.keys();
        let topic = match (names.next(), names.next()) {
            (Some(only), None) if topic.is_empty() => only.clone(),
            _ => topic.into(),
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
        let stem = self.names.stem(&fault.topic);
        let concerns = |pattern: &Pattern| stem.as_ref().is_none_or(|stem| may_match(pattern, stem));
        self.hub
            .gap_where(fault.cause(), |pattern| is_selected(pattern) && concerns(pattern));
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

        if self.is_paused {
            // The driver fetches nothing during a pause, and so reports no errors.
            for fault in self.state.faults.lock().iter_mut() {
                fault.reported_at = self.faults_checked_at;
            }

            return;
        }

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
        for (name, source) in &mut self.sources {
            for (&number, partition) in &mut source.partitions {
                if partition.last_checked_offset == partition.reader.next_offset() {
                    idle.add_partition(name, number);
                }
                partition.last_checked_offset = partition.reader.next_offset();
            }
        }

        // The calls fail only for partitions that are no longer assigned, which report nothing.
        let _ = self
            .consumer
            .pause(&idle)
            .and_then(|()| self.consumer.resume(&idle));
    }

    /// Rewinds failed partitions to their next record. The driver reports errors that persist again.
    pub(super) fn rewind_failed(&mut self) {
        let mut failed = TopicPartitionList::new();
        for (name, source) in &mut self.sources {
            for (&number, partition) in &mut source.partitions {
                if let Some(offset) = partition.reader.take_rewind() {
                    let _ = failed.add_partition_offset(name, number, offset);
                }
            }
        }

        if failed.count() > 0 {
            // The call fails only for partitions that are no longer assigned, which deliver nothing anyway.
            let _ = self.reassign(&failed);
        }
    }

    /// Returns whether this reader is a member of a consumer group.
    pub(super) fn is_member(&self) -> bool {
        matches!(self.role, Role::Member(_))
    }
}
