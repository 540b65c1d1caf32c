//! The loop of a reader: a thread that polls one Kafka consumer, and delivers its records to subscriptions.
//!
//! Each round executes the commands of other threads, polls librdkafka ("the driver"), decodes the records,
//! and delivers the messages to the [`Hub`], which queues them for the subscriptions. One thread does all of
//! this, because a hand-over between threads would cost more than the work itself.
//!
//! If a subscription under `Overflow::Block` is full, the thread waits: it is *stalled*. After [`MAX_STALL`]
//! it pauses its partitions in the driver, so that it can poll again without receiving more records.
//!
//! A record takes this path:
//!
//! ```text
//! driver -> `accept` -> `decoder` -> `ready` -> `deliver` -> `hub`
//! ```
//!
//! A subscription that joins a running reader must not see records from before its start offsets. So the
//! thread first *catches up*: it delivers those records to the existing subscriptions, and holds back later
//! ones in `deferred`. Then it adds the subscription, and releases the records that it held back.
//!
//! A *gap* is the event that tells a subscription that messages may be missing. An *ack log* (`state.logs`)
//! tracks which messages of one partition are acknowledged, and so knows the offset to commit.
//!
//! [`Poller`] has further methods in `group.rs` (rebalances and commits), `partitions.rs` (assignment and
//! recovery) and `faults.rs` (errors that persist).

use std::{
    collections::VecDeque,
    mem,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Wake, Waker},
    thread::{self, Thread},
    time::Duration,
};

use backends::{
    Result,
    rdkafka_0_39::{
        Record, RecordQueue,
        kit::{Continuity, Rebalances},
    },
};
use hashbrown::HashMap;
use rdkafka::{consumer::Consumer as _, error::KafkaError};
use tokio::time::Instant;

use super::{
    BACKEND, closed,
    decoder::Decoder,
    group::GroupState,
    names::{Names, TopicSelection},
    partition_offset::PartitionOffset,
    reader::{Command, Consumer, NewSubscription, ReaderState, SubscriptionGuard},
    source::Sources,
    stats::{KafkaStats, ReceivedCounts},
};
use crate::{
    Cause, Message, Pattern,
    backend::{DeliveryBatch, Full, Hub},
};

/// How long the thread parks unless it is woken.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// How many records are polled before they are delivered.
const MAX_POLL_RECORDS: usize = 256;
/// Members of a group also deliver after this many bytes of records, because the driver fetches more
/// meanwhile.
const MAX_POLL_BYTES: u64 = 1 << 20;
/// How long subscribers may block the thread before it pauses its partitions. A pause discards the records
/// that the driver has fetched.
const MAX_STALL: Duration = Duration::from_secs(1);
/// The timeout of a request with which the thread blocks on the brokers, and the delay before it is repeated.
pub(super) const BROKER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new subscription waits for records that were published before it and are still in transit. If
/// transactions or compaction left holes at the end of a partition, those records never arrive.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of a reader's thread.
pub(super) struct Poller {
    /// What the thread shares with other threads: commands, ack logs and faults.
    pub(super) state: Arc<ReaderState>,
    /// The driver's queue of fetched records, from which they are taken in batches. Members of a group do not
    /// use it.
    fetched: RecordQueue<Rebalances>,
    pub(super) consumer: Arc<Consumer>,
    /// Maps topics of the bus to Kafka topics.
    pub(super) names: Arc<Names>,
    /// The counters of the whole bus.
    received: Arc<ReceivedCounts>,
    /// What the current poll has received. It is added to `received` afterwards.
    polled: KafkaStats,
    pub(super) hub: Hub,
    /// The number of subscriptions for each pattern.
    pub(super) wanted: HashMap<Pattern, usize>,
    /// The Kafka topics that are read, with their partitions.
    pub(super) sources: Sources,
    /// Collects accepted records until they are decoded into `ready`.
    decoder: Decoder,
    /// Collects the records that are held back while the thread catches up for a new subscription. It is
    /// empty otherwise.
    deferred: Decoder,
    /// Decoded messages that wait for delivery.
    pub(super) ready: VecDeque<Message>,
    pub(super) role: Role,
    /// Unparks this thread when a full subscription has capacity again.
    waker: Waker,
    /// Since when a full subscription has blocked the thread.
    stalled_since: Option<Instant>,
    /// Whether the partitions are paused because of such a stall.
    pub(super) is_paused: bool,
    /// When to look for partitions whose next record does not exist.
    pub(super) recover_at: Option<Instant>,
    /// Whether `state.faults` has entries. This saves a lock for each record.
    pub(super) has_faults: bool,
    /// When the driver was last made to report its errors again.
    pub(super) faults_checked_at: Instant,
    /// The ids of topics, by topic name.
    pub(super) topic_ids: HashMap<Box<str>, u128>,
    /// Set once the bus is closed or dropped.
    stopping: Option<ShutdownSchedule>,
}

/// The schedule for ending the thread.
#[derive(Clone, Copy)]
struct ShutdownSchedule {
    /// When the members of a group stop receiving messages.
    deliver_until: Instant,
    /// When the thread ends at the latest. Until then, subscribers may acknowledge messages.
    until: Instant,
}

/// The subscriptions that a reader serves.
pub(super) enum Role {
    /// All subscriptions that start with new messages and drop messages when they are full.
    Shared,
    /// A single subscription outside of a group.
    ///
    /// `acknowledges` is set if it acknowledges messages in any order. Its partitions then need ack logs.
    Own { acknowledges: bool },
    /// A single member of a consumer group.
    Member(GroupState),
}

/// A waker that unparks the thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Poller {
    pub(super) fn new(
        state: Arc<ReaderState>,
        consumer: Arc<Consumer>,
        names: Arc<Names>,
        received: Arc<ReceivedCounts>,
        role: Role,
    ) -> Self {
        Self {
            state,
            fetched: RecordQueue::of(&consumer),
            consumer,
            names,
            received,
            polled: KafkaStats::default(),
            hub: Hub::new(BACKEND),
            wanted: HashMap::new(),
            sources: Sources::new(),
            decoder: Decoder::new(),
            deferred: Decoder::new(),
            ready: VecDeque::new(),
            role,
            waker: Waker::from(Arc::new(Unpark(thread::current()))),
            stalled_since: None,
            is_paused: false,
            recover_at: None,
            has_faults: false,
            faults_checked_at: Instant::now(),
            topic_ids: HashMap::new(),
            stopping: None,
        }
    }

    /// Runs until there are no subscriptions left.
    pub(super) fn run(mut self) {
        // `try_end` closes the command queue, unless a command has just arrived. That one needs another
        // round.
        while !self.is_over() || !self.state.try_end() {
            for command in self.state.take_commands() {
                match command {
                    Command::Join(join) => self.join(join),
                    Command::Leave(pattern) => self.leave(&pattern),
                    Command::Topics(topics) => self.discover(&topics),
                    Command::Stop(until) => self.begin_shutdown(until),
                }
            }

            self.serve_group();
            self.recheck_faults();

            if self
                .stopping
                .is_some_and(|stop| stop.deliver_until <= Instant::now())
            {
                // Subscribers receive no further messages, but may acknowledge those that they hold.
                self.close_logs();
            }

            if self.recover_at.is_some_and(|at| at <= Instant::now()) {
                self.recover_at = None;
                self.recover_out_of_range();
            }

            // New records are polled only when all earlier ones are delivered, and not during the shutdown.
            // Without new records the thread parks, until the driver or a command wakes it.
            if !self.deliver() {
                // A subscription is full. The group removes a consumer that does not poll, so poll anyway
                // once the partitions are paused and yield no records.
                if self.is_paused {
                    self.poll();
                }
            } else if self.stopping.is_some() || !self.poll() {
                thread::park_timeout(IDLE_TIMEOUT);
            }
        }

        self.leave_group();
    }

    /// Ends all subscriptions, and schedules the end of the thread. An earlier schedule stays in force.
    fn begin_shutdown(&mut self, until: Instant) {
        self.hub.close();
        if self.stopping.is_some_and(|earlier| earlier.until < until) {
            return;
        }

        // Messages are delivered during the first half of the time. The second half is left to acknowledge
        // them.
        let now = Instant::now();
        let deliver_until = now + until.saturating_duration_since(now) / 2;
        self.stopping = Some(ShutdownSchedule { deliver_until, until });
    }

    /// Returns whether the thread has nothing left to do.
    fn is_over(&self) -> bool {
        match self.stopping {
            Some(stop) => self.wanted.is_empty() || stop.until <= Instant::now() || self.is_drained(),
            // A caller that is about to subscribe also holds a reference to the state.
            None => self.wanted.is_empty() && Arc::strong_count(&self.state) == 1,
        }
    }

    /// Returns whether no acknowledgement is outstanding that a group would commit.
    fn is_drained(&self) -> bool {
        !self.is_member()
            || self
                .state
                .logs
                .lock()
                .iter()
                .all(|log| log.offsets.lock().is_done())
    }

    /// Takes the records that the driver has fetched, and decodes them into `ready`. Returns whether there is
    /// work: a record has arrived, a message waits for delivery, or a rebalance is pending.
    fn poll(&mut self) -> bool {
        if self.is_member() {
            self.poll_events();
        } else {
            let taken = self.fetched.take(MAX_POLL_RECORDS);
            for record in taken.iter() {
                match record.error() {
                    None => self.accept(record),
                    Some(error) => self.on_error(record.topic(), record.partition(), error),
                }
            }
        }

        self.ready.extend(self.decoder.take());

        let KafkaStats { records, bytes } = mem::take(&mut self.polled);
        self.received.records.fetch_add(records, Ordering::Relaxed);
        self.received.bytes.fetch_add(bytes, Ordering::Relaxed);
        records > 0 || !self.ready.is_empty() || self.consumer.context().is_pending()
    }

    /// Polls one event at a time, because the driver reports rebalances only this way.
    fn poll_events(&mut self) {
        let consumer = Arc::clone(&self.consumer);
        let mut empty_polls = 0;
        while self.polled.records < MAX_POLL_RECORDS as u64 && self.polled.bytes < MAX_POLL_BYTES {
            match consumer.poll(Duration::ZERO) {
                Some(Ok(record)) => self.accept(Record::of(&record)),
                Some(Err(KafkaError::MessageConsumptionFatal(_))) => return self.hub.close(),
                Some(Err(error)) => {
                    if let Some(code) = error.rdkafka_error_code() {
                        // These errors name neither the topic nor the partition; "" and -1 stand for unknown.
                        self.on_error("", -1, code);
                    }
                }
                // A `None` may also mean that the driver handled an event other than a record. So only the
                // second one ends the loop.
                None if empty_polls == 0 => empty_polls = 1,
                None => break,
            }
        }
    }

    /// Checks that a record continues its partition, and passes it to a decoder.
    pub(super) fn accept(&mut self, record: &Record) {
        self.polled.records += 1;
        self.polled.bytes += (record.payload().len() + record.key().map_or(0, <[u8]>::len)) as u64;

        // Ignore a record of a partition that is no longer read.
        let Some(source) = self.sources.get_mut(record.topic()) else {
            return;
        };

        let Some(partition) = source.partitions.get_mut(&record.partition()) else {
            return;
        };

        match partition.reader.check(&self.consumer, record) {
            Continuity::Continuous => {}
            // The offset went backwards while the partition was read, so the topic was re-created.
            Continuity::Replaced if !partition.is_resumed => return self.accept_after_restart(record),
            // Outside of groups, the driver reports deleted records as an error, which `on_error` handles.
            _ if !matches!(self.role, Role::Member(_)) => {}
            // A group has lost records. Deliver the earlier ones, report a gap, and continue at this record.
            // After the reset, the second call finds it continuous.
            Continuity::Replaced | Continuity::Deleted { .. } => {
                partition.reader.reset(record.offset());
                self.flush();
                self.report_expired(record.topic());
                return self.accept(record);
            }
        }

        let receipt = partition.advance(record);
        let decoder = if record.offset() < partition.deferred_from {
            &mut self.decoder
        } else {
            &mut self.deferred
        };

        // `push` returns `true` when the buffer is full. `deferred` is not emptied here even then.
        if decoder.push(source, record, receipt) {
            self.ready.extend(self.decoder.take());
        }

        if self.has_faults {
            self.clear_fault(record.topic());
        }
    }

    /// Decodes and delivers the records that have arrived so far, except those that are held back.
    pub(super) fn flush(&mut self) {
        self.ready.extend(self.decoder.take());
        self.deliver();
    }

    /// Delivers the messages in `ready`, and resumes paused partitions once all are delivered. Returns
    /// `false` if a full subscription has left some in `ready`.
    pub(super) fn deliver(&mut self) -> bool {
        let mut batch = DeliveryBatch::default();
        while let Some(message) = self.ready.pop_front() {
            if self.is_unwanted(&message) {
                message.ack();
                continue;
            }

            if let Err(Full(message)) = self.hub.try_deliver(message, &mut batch) {
                // Wake the subscribers, because only they can free capacity.
                batch.wake();
                self.ready.push_front(message);
                if !self.wait_for_capacity() {
                    return false;
                }
                // `wait_for_capacity` has delivered a clone of this message.
                self.ready.pop_front();
            }

            // A member of a group may commit its offsets here.
            self.count_delivery(&mut batch);
        }

        self.stalled_since = None;

        if mem::take(&mut self.is_paused) {
            // The call fails only for partitions that are no longer assigned.
            let _ = self.consumer.resume(&self.assigned());
            self.rewind_failed();
        }

        true
    }

    /// Returns whether a message must be acknowledged here because no pattern matches it. Without any
    /// subscription, messages stay unacknowledged for the next member of the group.
    fn is_unwanted(&self, message: &Message) -> bool {
        message.receipt().is_some_and(|receipt| receipt.log.is_some())
            && !self.wanted.is_empty()
            && !self.wanted.keys().any(|pattern| pattern.matches(message.topic()))
    }

    /// Delivers a clone of the first message in `ready`, and waits for capacity to do so. Returns whether it
    /// was delivered; the caller then removes the message.
    ///
    /// Gives up when a command arrives or the time is up. Pauses the partitions once the stall has lasted for
    /// `MAX_STALL`.
    fn wait_for_capacity(&mut self) -> bool {
        let Some(message) = self.ready.front() else {
            return true;
        };

        let since = *self.stalled_since.get_or_insert_with(Instant::now);
        let until = if self.is_paused {
            Instant::now() + IDLE_TIMEOUT
        } else {
            since + MAX_STALL
        };

        let mut batch = DeliveryBatch::default();
        // This thread has no runtime, so it polls the future itself and parks in between.
        let mut delivery = pin!(self.hub.deliver(message.clone(), &mut batch));

        let mut context = Context::from_waker(&self.waker);
        loop {
            if delivery.as_mut().poll(&mut context).is_ready() {
                return true;
            }

            let remaining = until.saturating_duration_since(Instant::now());
            if remaining.is_zero() || self.state.has_commands() {
                break;
            }
            thread::park_timeout(remaining);
        }

        if !self.is_paused && since.elapsed() >= MAX_STALL {
            self.is_paused = self.consumer.pause(&self.assigned()).is_ok();
        }
        false
    }

    /// Adds a subscription, and sends it to the caller that waits for it.
    fn join(&mut self, join: NewSubscription) {
        let NewSubscription {
            pattern,
            options,
            mut offsets,
            is_truncated,
            reply,
        } = join;

        *self.wanted.entry(pattern.clone()).or_default() += 1;
        self.publish_selection();

        // A member reads the partitions that its group assigns later. Any other reader catches up now.
        let started = match &mut self.role {
            Role::Member(group) => {
                group.starts = mem::take(&mut offsets);
                self.subscribe_consumer()
            }
            Role::Shared | Role::Own { .. } => self.read_from(&offsets),
        };

        // Dropping the guard sends `Command::Leave`, which undoes the count above, also after an error.
        let guard = SubscriptionGuard::new(Arc::clone(&self.state), pattern.clone(), &offsets);
        let subscription = started.and_then(|()| {
            self.hub
                .subscribe(&pattern, &options, Some(Box::new(guard)))
                .map_err(|_| closed("subscribe"))
        });

        if is_truncated {
            // The subscription asked for messages that no longer exist. One that replays has a reader of its
            // own, so no other subscription sees the gap.
            self.hub.gap(Cause::Expired);
        }

        if self.has_faults {
            self.report_faults(&pattern);
        }

        // Release the records that were held back. `read_from` has emptied `decoder`, so the swap makes them
        // the next to be delivered, and leaves `deferred` empty.
        mem::swap(&mut self.decoder, &mut self.deferred);

        for start in &offsets {
            self.defer_from(start, i64::MAX);
        }

        // If the caller has given up, the subscription is dropped here and leaves the reader.
        let _ = reply.send(subscription);
    }

    /// Starts to read these partitions, and catches up with the given offsets: earlier records are delivered
    /// to the existing subscriptions, and later ones are held back in `deferred`.
    fn read_from(&mut self, offsets: &[PartitionOffset]) -> Result<()> {
        self.assign(offsets)?;
        let until = Instant::now() + CATCH_UP_TIMEOUT;

        for start in offsets {
            self.defer_from(start, start.offset);
        }

        while offsets.iter().any(|start| self.is_behind(start)) && Instant::now() < until {
            if !self.poll() {
                thread::park_timeout(until.saturating_duration_since(Instant::now()));
            }
            self.deliver();
        }

        self.ready.extend(self.decoder.take());
        self.deliver();
        Ok(())
    }

    /// Holds back the records from `offset` on in the partition of `start`. `i64::MAX` holds back none.
    fn defer_from(&mut self, start: &PartitionOffset, offset: i64) {
        if let Some(source) = self.sources.get_mut(&start.topic)
            && let Some(partition) = source.partitions.get_mut(&start.partition)
        {
            partition.deferred_from = offset;
        }
    }

    /// Returns whether records before `start` have yet to arrive.
    fn is_behind(&self, start: &PartitionOffset) -> bool {
        self.sources
            .get(&start.topic)
            .and_then(|source| source.partitions.get(&start.partition))
            .is_some_and(|partition| partition.reader.next_offset() < start.offset)
    }

    /// Ends a subscription, and stops reading what no other one needs.
    fn leave(&mut self, pattern: &Pattern) {
        let Some(count) = self.wanted.get_mut(pattern) else {
            return;
        };

        *count -= 1;
        if *count > 0 {
            return;
        }

        self.wanted.remove(pattern);
        self.publish_selection();

        if matches!(self.role, Role::Shared) {
            self.unassign_unwanted();
        }
    }

    /// Shares the list of topics that are read or awaited with the task that discovers topics.
    pub(super) fn publish_selection(&self) {
        let mut selection = TopicSelection::default();
        for pattern in self.wanted.keys() {
            // A pattern without a valid Kafka topic name was refused when it subscribed.
            if let Ok(topics) = self.names.wanted(pattern) {
                selection.add(topics);
            }
        }

        selection
            .names
            .extend(self.sources.keys().map(ToString::to_string));
        if let Role::Member(group) = &self.role {
            selection
                .names
                .extend(group.topics.iter().map(ToString::to_string));
        }

        *self.state.wanted.lock() = selection;
    }
}
