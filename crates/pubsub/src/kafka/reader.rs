//! A reader is a thread that polls one Kafka consumer. This file has what other threads use to work with it.
//!
//! - [`Reader`] starts the thread, and sends it [`Command`]s. The thread itself runs [`Poller`].
//! - [`ReaderState`] is what both sides share.
//! - [`SubscriptionGuard`] lives in each subscription. It tracks the position of the subscription, and
//!   notifies the thread when that ends.

use std::{
    fmt,
    sync::{Arc, Weak},
    thread::{self, Thread},
};

use backends::{
    Result,
    rdkafka_0_39::{kafka_error, kit::Rebalances},
};
use hashbrown::HashMap;
use parking_lot::Mutex;
use rdkafka::{ClientConfig, consumer::BaseConsumer};
use tokio::{
    sync::{Semaphore, oneshot},
    time::Instant,
};

use super::{
    closed,
    faults::Fault,
    names::{Names, TopicSelection},
    partition_offset::PartitionOffset,
    poller::{Poller, Role},
    source::{AckLog, OFFSET_BITS, offset},
    stats::ReceivedCounts,
    topics::KafkaTopic,
};
use crate::{Options, Pattern, Position, Subscription, backend::SubscriptionHook};

pub(super) type Consumer = BaseConsumer<Rebalances>;

/// A thread that polls a consumer and delivers records to the subscriptions of a hub. It ends when there are
/// no subscriptions left.
#[derive(Clone)]
pub(super) struct Reader(pub(super) Arc<ReaderState>);

/// The state that the thread shares with its callers.
pub(super) struct ReaderState {
    /// `None` once the thread has ended.
    commands: Mutex<Option<Vec<Command>>>,
    /// The acknowledgements of each partition that is read. Empty unless the reader is a member of a group,
    /// or its subscription acknowledges messages in any order.
    pub(super) logs: Mutex<Vec<Arc<AckLog>>>,
    pub(super) numbers: Mutex<PartitionNumbers>,
    /// The topics that the thread reads or waits for.
    pub(super) wanted: Mutex<TopicSelection>,
    /// The faults that keep records from arriving.
    pub(super) faults: Mutex<Vec<Fault>>,
    thread: Thread,
    /// Closed when the consumer has joined its group.
    pub(super) joined: Semaphore,
    /// Closed when the thread has ended and left its group.
    end: Semaphore,
    /// `None` once the thread has ended. The thread must hold the last reference, since dropping the consumer
    /// blocks.
    consumer: Mutex<Option<Arc<Consumer>>>,
}

pub(super) enum Command {
    /// Adds a subscription.
    Join(NewSubscription),
    /// A subscription with this pattern has ended.
    Leave(Pattern),
    /// These topics exist.
    Topics(Arc<[KafkaTopic]>),
    /// Ends all subscriptions. The thread then ends at this time, or earlier if groups have acknowledged
    /// their messages.
    Stop(Instant),
}

/// A new subscription that starts at these offsets.
pub(super) struct NewSubscription {
    pub(super) pattern: Pattern,
    pub(super) options: Options,
    pub(super) offsets: Vec<PartitionOffset>,
    /// Whether the subscription requested earlier messages that no longer exist.
    pub(super) is_truncated: bool,
    pub(super) reply: oneshot::Sender<Result<Subscription>>,
}

impl Reader {
    /// Starts a thread with a new consumer.
    pub(super) async fn start(
        config: ClientConfig,
        names: Arc<Names>,
        received: Arc<ReceivedCounts>,
        role: Role,
    ) -> Result<Self> {
        let (reply, started) = oneshot::channel();
        let run_thread = move || {
            let mut consumer: Consumer = match config.create_with_context(Rebalances::default()) {
                Ok(consumer) => consumer,
                Err(error) => return drop(reply.send(Err(kafka_error("subscribe", error)))),
            };

            let thread = thread::current();
            // The callback wakes the parked thread when the driver has records or events.
            consumer.set_nonempty_callback(move || thread.unpark());
            let consumer = Arc::new(consumer);

            let state = Arc::new(ReaderState {
                commands: Mutex::new(Some(Vec::new())),
                logs: Mutex::default(),
                numbers: Mutex::default(),
                wanted: Mutex::default(),
                faults: Mutex::default(),
                thread: thread::current(),
                joined: Semaphore::new(0),
                end: Semaphore::new(0),
                consumer: Mutex::new(Some(Arc::clone(&consumer))),
            });

            let _ending = EndGuard(Arc::downgrade(&state));
            if reply.send(Ok(Self(Arc::clone(&state)))).is_ok() {
                Poller::new(state, consumer, names, received, role).run();
            }
        };

        let spawned = thread::Builder::new()
            .name("pubsub-kafka".into())
            .spawn(run_thread);
        spawned.map_err(|error| closed("subscribe").with_source(error))?;
        started.await.unwrap_or_else(|_| Err(closed("subscribe")))
    }

    /// Subscribes, starting at these offsets. `is_truncated` says that earlier messages were requested, but
    /// no longer exist.
    pub(super) async fn join(
        &self,
        pattern: &Pattern,
        options: &Options,
        (offsets, is_truncated): (Vec<PartitionOffset>, bool),
    ) -> Result<Subscription> {
        let (reply, joined) = oneshot::channel();
        let join = NewSubscription {
            pattern: pattern.clone(),
            options: options.clone(),
            offsets,
            is_truncated,
            reply,
        };

        self.0.send(Command::Join(join));
        joined.await.unwrap_or_else(|_| Err(closed("subscribe")))
    }

    /// Notifies the thread of the topics that exist.
    pub(super) fn update(&self, topics: Arc<[KafkaTopic]>) {
        self.0.send(Command::Topics(topics));
    }

    /// Ends all subscriptions. Groups may acknowledge their messages until the given time.
    pub(super) fn stop(&self, until: Instant) {
        self.0.send(Command::Stop(until));
    }

    /// Waits until the consumer has joined its group, or the thread has ended.
    pub(super) async fn wait_until_joined(&self) {
        // The semaphore never has a permit; it is closed instead.
        let _ = self.0.joined.acquire().await;
    }

    /// Waits until the thread has ended.
    pub(super) async fn wait_until_ended(&self) {
        let _ = self.0.end.acquire().await;
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.commands.lock().is_none()
    }

    /// Returns the consumer for queries to the brokers. Queries block, so they need a thread that may block.
    pub(super) fn consumer(&self) -> Result<Arc<Consumer>> {
        self.0.consumer.lock().clone().ok_or_else(|| closed("subscribe"))
    }
}

impl ReaderState {
    fn send(&self, command: Command) {
        if let Some(commands) = &mut *self.commands.lock() {
            commands.push(command);
        }
        self.thread.unpark();
    }

    /// Removes and returns the queued commands.
    pub(super) fn take_commands(&self) -> Vec<Command> {
        self.commands
            .lock()
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    pub(super) fn has_commands(&self) -> bool {
        self.commands
            .lock()
            .as_ref()
            .is_some_and(|commands| !commands.is_empty())
    }

    /// Stops accepting commands, unless one is waiting. Returns whether commands are no longer accepted.
    pub(super) fn try_end(&self) -> bool {
        let mut commands = self.commands.lock();
        if commands.as_ref().is_some_and(Vec::is_empty) {
            *commands = None;
            *self.consumer.lock() = None;
        }
        commands.is_none()
    }
}

/// Signals the end of the thread to all waiting callers, even after a panic.
struct EndGuard(Weak<ReaderState>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        if let Some(state) = self.0.upgrade() {
            *state.commands.lock() = None;
            *state.consumer.lock() = None;
            state.joined.close();
            state.end.close();
        }
    }
}

/// Numbers the partitions of all topics that a reader has read, from 0. One `u64` in the receipt of a message
/// can then hold both partition and offset: `number << OFFSET_BITS | offset`. A partition's name is like
/// `orders/3`.
#[derive(Default)]
pub(super) struct PartitionNumbers {
    by_name: HashMap<Arc<str>, usize>,
    names: Vec<Arc<str>>,
}

impl PartitionNumbers {
    /// Returns the number of a partition, which never changes.
    pub(super) fn number_of(&mut self, log: String) -> usize {
        *self.by_name.entry(log.into()).or_insert_with_key(|name| {
            self.names.push(Arc::clone(name));
            self.names.len() - 1
        })
    }
}

/// Ties a subscription to its reader.
pub(super) struct SubscriptionGuard {
    pub(super) state: Arc<ReaderState>,
    pub(super) pattern: Pattern,
    /// The offset of the next message in each partition, by partition number.
    next: HashMap<usize, i64>,
}

impl SubscriptionGuard {
    /// Creates the guard of a subscription that starts at these offsets.
    pub(super) fn new(state: Arc<ReaderState>, pattern: Pattern, offsets: &[PartitionOffset]) -> Self {
        let next = {
            let mut numbers = state.numbers.lock();
            offsets
                .iter()
                .map(|start| (numbers.number_of(start.log_name()), start.offset))
                .collect()
        };

        Self { state, pattern, next }
    }
}

impl SubscriptionHook for SubscriptionGuard {
    fn position(&self) -> Option<Position> {
        // If messages are acknowledged in any order, only the logs know the first unacknowledged one.
        let logs = self.state.logs.lock();
        if !logs.is_empty() {
            let offsets = logs.iter().filter_map(|log| {
                // The offset is negative while the start of the partition is unknown.
                let next = u64::try_from(log.offsets.lock().next()).ok()?;
                Some((Arc::clone(&log.name), next))
            });
            return Some(offsets.collect());
        }

        let names = &self.state.numbers.lock().names;
        let offsets = self
            .next
            .iter()
            .map(|(&number, &next)| (Arc::clone(&names[number]), next as u64));
        Some(offsets.collect())
    }

    fn pass(&mut self, position: u64) {
        let partition_number = (position >> OFFSET_BITS) as usize;
        // The subscriber is done with this message, so its position is the offset after it.
        self.next.insert(partition_number, offset(position) + 1);
    }
}

impl Drop for SubscriptionGuard {
    fn drop(&mut self) {
        self.state.send(Command::Leave(self.pattern.clone()));
    }
}

backends::impl_debug!(SubscriptionGuard { pattern });

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("wanted", &*self.0.wanted.lock())
            .finish_non_exhaustive()
    }
}
