//! Adds subscriptions to a running [`Poller`], the thread that polls one Kafka consumer, and removes them.
//!
//! A new subscription must not see records from before its start offsets. So the thread first *catches up*:
//! it delivers those records to the existing subscriptions, and holds back later ones in `deferred`. Then it
//! adds the subscription, and releases the records that it held back.

use std::{mem, sync::Arc, thread, time::Duration};

use backends::Result;
use tokio::time::Instant;

use super::{Poller, Role};
use crate::{
    Cause, Pattern,
    kafka::{
        closed, names::TopicSelection, partition_offset::PartitionOffset, reader_state::NewSubscription,
        subscription_guard::SubscriptionGuard,
    },
};

/// How long a new subscription waits for records that were published before it and are still in transit. If
/// transactions or compaction left holes at the end of a partition, those records never arrive.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

impl Poller {
    /// Adds a subscription, and sends it to the caller that waits for it.
    pub(super) fn add_subscription(&mut self, request: NewSubscription) {
        let NewSubscription {
            pattern,
            options,
            mut start,
            reply,
        } = request;

        // `patterns` counts the subscriptions of each pattern.
        *self.patterns.entry(pattern.clone()).or_default() += 1;
        self.share_wanted_topics();

        // A member of a consumer group gets its partitions later, so it only notes where to start them. Any
        // other reader catches up now.
        let started = match &mut self.role {
            Role::Member(group) => {
                group.starts = mem::take(&mut start.offsets);
                self.subscribe_consumer()
            }
            Role::Shared | Role::Dedicated { .. } => self.catch_up(&start.offsets),
        };

        // Dropping the guard sends `Command::Leave`, which undoes the count above, also after an error.
        let guard = SubscriptionGuard::new(Arc::clone(&self.state), pattern.clone(), &start.offsets);
        let subscription = started.and_then(|()| {
            // The hub queues messages for the subscriptions of this reader. The subscription owns the guard.
            let subscription = self.hub.subscribe(&pattern, &options, Some(Box::new(guard)));
            subscription.map_err(|_| closed("subscribe"))
        });

        if start.is_truncated {
            // The subscription asked for messages that no longer exist. One that replays has a reader of its
            // own, so no other subscription sees the gap.
            self.hub.gap(Cause::Expired);
        }

        // A fault is a Kafka topic that cannot be read. The earlier subscriptions have already got a gap for
        // it.
        if self.has_faults {
            self.report_faults(&pattern);
        }

        self.release_deferred(&start.offsets);

        // If the caller has given up, the subscription is dropped here and leaves the reader.
        let _ = reply.send(subscription);
    }

    /// Ends a subscription, and stops reading what no other one needs.
    pub(super) fn remove_subscription(&mut self, pattern: &Pattern) {
        let Some(count) = self.patterns.get_mut(pattern) else {
            return;
        };

        *count -= 1;
        if *count > 0 {
            return;
        }

        self.patterns.remove(pattern);
        self.share_wanted_topics();

        // Only a shared reader serves several subscriptions, and so goes on reading for others.
        if matches!(self.role, Role::Shared) {
            self.unassign_unwanted();
        }
    }

    /// Shares the list of topics that are read or awaited with the task that discovers topics.
    pub(super) fn share_wanted_topics(&self) {
        let mut wanted = TopicSelection::default();
        for pattern in self.patterns.keys() {
            // A pattern without a valid Kafka topic name was refused when it subscribed.
            if let Ok(topics) = self.names.select_topics(pattern) {
                wanted.add(topics);
            }
        }

        wanted
            .names
            .extend(self.sources.by_name.keys().map(ToString::to_string));
        if let Role::Member(group) = &self.role {
            wanted.names.extend(group.topics.iter().map(ToString::to_string));
        }

        *self.state.wanted_topics.lock() = wanted;
    }

    /// Starts to read the partitions of `starts`. Delivers the records before those offsets to the existing
    /// subscriptions, and holds back later ones in `deferred`.
    fn catch_up(&mut self, starts: &[PartitionOffset]) -> Result<()> {
        self.assign(starts)?;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;

        for start in starts {
            if let Some(partition) = self.sources.partition_mut(&start.topic, start.partition) {
                partition.deferred_from = Some(start.offset);
            }
        }

        while starts.iter().any(|start| self.is_behind(start)) && Instant::now() < deadline {
            let has_work = self.poll();
            // Nothing has arrived, so wait until the thread is woken or the time is up.
            if !has_work {
                thread::park_timeout(deadline.saturating_duration_since(Instant::now()));
            }
            self.deliver();
        }

        self.flush();
        Ok(())
    }

    /// Makes the records that were held back the next to be delivered, and holds back no more.
    fn release_deferred(&mut self, starts: &[PartitionOffset]) {
        // `decoder` holds the records that are delivered next. `catch_up` has emptied it by `flush`, so the
        // swap leaves `deferred` empty.
        mem::swap(&mut self.decoder, &mut self.deferred);

        for start in starts {
            if let Some(partition) = self.sources.partition_mut(&start.topic, start.partition) {
                partition.deferred_from = None;
            }
        }
    }

    /// Returns whether records before `start` have yet to arrive.
    fn is_behind(&self, start: &PartitionOffset) -> bool {
        let Some(source) = self.sources.by_name.get(&start.topic) else {
            return false;
        };

        let partition = source.partitions.get(&start.partition);
        partition.is_some_and(|partition| partition.reader.next_offset() < start.offset)
    }
}
