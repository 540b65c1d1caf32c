//! The work of a reader's thread.
//!
//! One thread polls, decodes and delivers records. A hand-over between threads would cost more than all of
//! that.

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
        Fetched, Record,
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
    reader::{Command, Consumer, NewSubscription, PartitionOffset, ReaderState, SubscriptionGuard},
    source::Sources,
    subscribe::ReceivedCounts,
};
use crate::{
    Cause, Message, Pattern,
    hub::{Full, Hub, Lot},
};

/// How long the thread parks unless it is woken.
const REST: Duration = Duration::from_millis(100);
/// How many records are polled before they are delivered.
const RECORDS: usize = 256;
/// Members of a group also deliver after this many bytes of records, because the driver fetches more
/// meanwhile.
const BYTES: u64 = 1 << 20;
/// How long subscribers may block the thread before it pauses its partitions. A pause discards the records
/// that the driver has fetched.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);
/// How long a new subscription waits for records that were published before it and are still in transit. If
/// transactions or compaction left holes at the end of a partition, those records never arrive.
const SETTLE: Duration = Duration::from_secs(1);

pub(super) struct Poller {
    pub(super) state: Arc<ReaderState>,
    fetched: Fetched<Rebalances>,
    pub(super) consumer: Arc<Consumer>,
    pub(super) names: Arc<Names>,
    received: Arc<ReceivedCounts>,
    /// The number of records, and of their bytes, since the last count.
    taken: (u64, u64),
    pub(super) hub: Hub,
    /// The number of subscriptions for each pattern.
    pub(super) wanted: HashMap<Pattern, usize>,
    pub(super) sources: Sources,
    decoder: Decoder,
    /// Records held back for a subscription that starts with them.
    deferred: Decoder,
    pub(super) ready: VecDeque<Message>,
    pub(super) role: Role,
    waker: Waker,
    /// Since when subscribers have blocked the thread, and whether partitions are paused for that reason.
    stalled: Option<Instant>,
    pub(super) is_paused: bool,
    /// When to look for partitions whose next record does not exist.
    pub(super) lost: Option<Instant>,
    /// Whether the inbox has faults, and when the driver was last made to report them.
    pub(super) has_faults: bool,
    pub(super) asked: Instant,
    /// The ids of topics, by topic name.
    pub(super) ids: HashMap<Box<str>, u128>,
    stopping: Option<ShutdownSchedule>,
}

/// The schedule for ending the thread.
#[derive(Clone, Copy)]
struct ShutdownSchedule {
    /// When the members of a group stop receiving messages.
    closed: Instant,
    /// How long subscribers may still acknowledge messages.
    until: Instant,
}

/// The subscriptions that a reader serves.
pub(super) enum Role {
    /// All subscriptions that start with new messages and drop those they have no room for.
    Shared,
    /// A single subscription; `acknowledges` if it acknowledges messages in any order.
    Own { acknowledges: bool },
    /// A single member of a consumer group.
    Member(GroupState),
}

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
            fetched: Fetched::of(&consumer),
            consumer,
            names,
            received,
            taken: (0, 0),
            hub: Hub::new(BACKEND),
            wanted: HashMap::new(),
            sources: Sources::new(),
            decoder: Decoder::new(),
            deferred: Decoder::new(),
            ready: VecDeque::new(),
            role,
            waker: Waker::from(Arc::new(Unpark(thread::current()))),
            stalled: None,
            is_paused: false,
            lost: None,
            has_faults: false,
            asked: Instant::now(),
            ids: HashMap::new(),
            stopping: None,
        }
    }

    /// Runs until there are no subscriptions left.
    pub(super) fn run(mut self) {
        while !self.is_over() || !self.state.end() {
            for command in self.state.take() {
                match command {
                    Command::Join(join) => self.join(join),
                    Command::Leave(pattern) => self.leave(&pattern),
                    Command::Topics(topics) => self.discover(&topics),
                    Command::Stop(until) => {
                        self.hub.close();
                        let now = Instant::now();
                        let stop = ShutdownSchedule {
                            closed: now + until.saturating_duration_since(now) / 2,
                            until,
                        };

                        self.stopping = Some(
                            self.stopping
                                .filter(|before| before.until < until)
                                .unwrap_or(stop),
                        );
                    }
                }
            }

            self.serve_group();
            self.watch_faults();

            if self.stopping.is_some_and(|stop| stop.closed <= Instant::now()) {
                self.close_logs();
            }

            if self.lost.is_some_and(|at| at <= Instant::now()) {
                self.lost = None;
                self.find_places();
            }

            if !self.deliver() {
                // The group removes a consumer that does not poll.
                let _ = self.is_paused && self.poll();
            } else if self.stopping.is_some() || !self.poll() {
                thread::park_timeout(REST);
            }
        }

        self.leave_group();
    }

    fn is_over(&self) -> bool {
        let is_done = || {
            !self.is_member()
                || self
                    .state
                    .logs
                    .lock()
                    .iter()
                    .all(|log| log.offsets.lock().is_done())
        };

        match self.stopping {
            Some(stop) => self.wanted.is_empty() || stop.until <= Instant::now() || is_done(),
            // A caller that is about to subscribe also holds a reference to the inbox.
            None => self.wanted.is_empty() && Arc::strong_count(&self.state) == 1,
        }
    }

    /// Takes the records that the driver has fetched. Returns whether there was anything to do.
    fn poll(&mut self) -> bool {
        if self.is_member() {
            self.poll_events();
        } else {
            let taken = self.fetched.take(RECORDS);
            for record in taken.iter() {
                match record.error() {
                    None => self.take(record),
                    Some(error) => self.note(record.topic(), record.partition(), error),
                }
            }
        }

        self.ready.extend(self.decoder.take());
        let (records, bytes) = mem::take(&mut self.taken);
        self.received.records.fetch_add(records, Ordering::Relaxed);
        self.received.bytes.fetch_add(bytes, Ordering::Relaxed);
        records > 0 || !self.ready.is_empty() || self.consumer.context().is_noted()
    }

    /// Polls one event at a time, because the driver reports rebalances only this way.
    fn poll_events(&mut self) {
        let consumer = Arc::clone(&self.consumer);
        let mut pauses = 0;
        while self.taken.0 < RECORDS as u64 && self.taken.1 < BYTES {
            match consumer.poll(Duration::ZERO) {
                Some(Ok(record)) => self.take(Record::of(&record)),
                Some(Err(KafkaError::MessageConsumptionFatal(_))) => return self.hub.close(),
                Some(Err(error)) => {
                    if let Some(code) = error.rdkafka_error_code() {
                        self.note("", -1, code);
                    }
                }
                // The first `None` may mean that the driver handled something other than records.
                None if pauses == 0 => pauses = 1,
                None => break,
            }
        }
    }

    pub(super) fn take(&mut self, record: &Record) {
        self.taken.0 += 1;
        self.taken.1 += (record.payload().len() + record.key().map_or(0, <[u8]>::len)) as u64;

        let Some(source) = self.sources.get_mut(record.topic()) else {
            return;
        };

        let Some(partition) = source.partitions.get_mut(&record.partition()) else {
            return;
        };

        match partition.reader.check(&self.consumer, record) {
            Continuity::Continuous => {}
            Continuity::Replaced if !partition.is_resumed => return self.take_anew(record),
            // Outside of groups, the driver reports deleted records as an error.
            _ if !matches!(self.role, Role::Member(_)) => {}
            Continuity::Replaced | Continuity::Deleted { .. } => {
                partition.reader.reset(record.offset());
                self.flush();
                self.report_lost(record.topic());
                return self.take(record);
            }
        }

        let receipt = partition.take(record);
        let decoder = if record.offset() < partition.held_from {
            &mut self.decoder
        } else {
            &mut self.deferred
        };

        if decoder.push(source, record, receipt) {
            self.ready.extend(self.decoder.take());
        }

        if self.has_faults {
            self.end_faults(record.topic());
        }
    }

    /// Delivers the records that have arrived so far.
    pub(super) fn flush(&mut self) {
        self.ready.extend(self.decoder.take());
        self.deliver();
    }

    /// Delivers the decoded messages. Returns whether all of them were delivered.
    pub(super) fn deliver(&mut self) -> bool {
        let mut batch = Lot::default();
        while let Some(message) = self.ready.pop_front() {
            if self.is_unwanted(&message) {
                message.ack();
                continue;
            }

            if let Err(Full(message)) = self.hub.try_deliver(message, &mut batch) {
                batch.wake();
                self.ready.push_front(message);
                if !self.wait_for_room() {
                    return false;
                }
                self.ready.pop_front();
            }

            self.count(&mut batch);
        }

        self.stalled = None;

        if mem::take(&mut self.is_paused) {
            // The call fails only for partitions that are no longer assigned.
            let _ = self.consumer.resume(&self.assigned());
            self.go_back();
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

    /// Waits until the first message is delivered, or there is other work.
    fn wait_for_room(&mut self) -> bool {
        let Some(message) = self.ready.front() else {
            return true;
        };

        let since = *self.stalled.get_or_insert_with(Instant::now);
        let until = if self.is_paused {
            Instant::now() + REST
        } else {
            since + PATIENCE
        };

        let mut batch = Lot::default();
        let mut delivery = pin!(self.hub.deliver(message.clone(), &mut batch));

        let mut context = Context::from_waker(&self.waker);
        loop {
            if delivery.as_mut().poll(&mut context).is_ready() {
                return true;
            }

            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || !self.state.is_empty() {
                break;
            }
            thread::park_timeout(left);
        }

        if !self.is_paused && since.elapsed() >= PATIENCE {
            self.is_paused = self.consumer.pause(&self.assigned()).is_ok();
        }
        false
    }

    fn join(&mut self, join: NewSubscription) {
        let NewSubscription {
            pattern,
            options,
            offsets: mut positions,
            is_truncated,
            reply,
        } = join;

        *self.wanted.entry(pattern.clone()).or_default() += 1;
        self.note_topics();

        let begun = match &mut self.role {
            Role::Member(group) => {
                group.starts = mem::take(&mut positions);
                self.enter_group()
            }
            Role::Shared | Role::Own { .. } => self.read_from(&positions),
        };

        let guard = SubscriptionGuard::new(Arc::clone(&self.state), pattern.clone(), &positions);
        let subscription = begun.and_then(|()| {
            self.hub
                .subscribe(&pattern, &options, Some(Box::new(guard)))
                .map_err(|_| closed("subscribe"))
        });

        if is_truncated {
            // Such a subscription does not share its hub, so no other one sees the gap.
            self.hub.gap(Cause::Expired);
        }

        if self.has_faults {
            self.report_faults(&pattern);
        }

        // From here on, records are delivered to the new subscription too.
        mem::swap(&mut self.decoder, &mut self.deferred);

        for position in positions {
            let source = self.sources.get_mut(&position.topic);
            let partition = source.and_then(|source| source.partitions.get_mut(&position.partition));
            partition
                .into_iter()
                .for_each(|partition| partition.held_from = i64::MAX);
        }

        // If the caller has given up, the subscription is dropped here and leaves the reader.
        let _ = reply.send(subscription);
    }

    /// Reads these partitions, and delivers the records before the given places to the subscriptions that
    /// already read them.
    fn read_from(&mut self, positions: &[PartitionOffset]) -> Result<()> {
        self.assign(positions)?;
        let until = Instant::now() + SETTLE;

        for position in positions {
            let source = self.sources.get_mut(&position.topic);
            let partition = source.and_then(|source| source.partitions.get_mut(&position.partition));
            partition
                .into_iter()
                .for_each(|partition| partition.held_from = position.offset);
        }

        let is_early = |sources: &Sources, position: &PartitionOffset| {
            let partition = sources
                .get(&position.topic)
                .and_then(|source| source.partitions.get(&position.partition));
            partition.is_some_and(|partition| partition.reader.next_offset() < position.offset)
        };

        while positions.iter().any(|position| is_early(&self.sources, position)) && Instant::now() < until {
            if !self.poll() {
                thread::park_timeout(until.saturating_duration_since(Instant::now()));
            }
            self.deliver();
        }

        self.ready.extend(self.decoder.take());
        self.deliver();
        Ok(())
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
        self.note_topics();

        if matches!(self.role, Role::Shared) {
            self.give_up();
        }
    }

    /// Publishes the list of topics that are read or awaited.
    pub(super) fn note_topics(&self) {
        let mut wanted = TopicSelection::default();
        // A pattern without a valid Kafka topic name was refused when it subscribed.
        self.wanted
            .keys()
            .filter_map(|pattern| self.names.wanted(pattern).ok())
            .for_each(|more| wanted.add(more));

        let read = self.sources.keys().chain(
            match &self.role {
                Role::Member(group) => Some(&group.topics),
                Role::Shared | Role::Own { .. } => None,
            }
            .into_iter()
            .flatten(),
        );

        wanted.names.extend(read.map(|name| String::from(&**name)));
        *self.state.wanted.lock() = wanted;
    }
}
