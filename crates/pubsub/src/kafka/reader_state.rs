//! What a reader shares with other threads.
//!
//! A reader is a thread that polls one Kafka consumer, and delivers its records to subscriptions. Other
//! threads control it with [`Command`]s, and learn of its progress from [`ReaderState`].

use std::{
    mem,
    sync::Arc,
    thread::{self, Thread},
};

use backends::{
    __private::kafka::{Rebalances, fetching_consumer},
    Result,
};
use hashbrown::HashMap;
use parking_lot::Mutex;
use rdkafka::{ClientConfig, consumer::BaseConsumer, error::KafkaResult};
use tokio::{
    sync::{Semaphore, oneshot},
    time::Instant,
};

use super::{
    fault::Fault, names::TopicSelection, partition_offset::StartOffsets, source::AckLog, topics::KafkaTopic,
};
use crate::{Options, Pattern, Subscription};

pub(super) type Consumer = BaseConsumer<Rebalances>;

/// Creates a consumer that wakes the current thread when it has records or events.
pub(super) fn new_consumer(config: &ClientConfig) -> KafkaResult<Arc<Consumer>> {
    fetching_consumer(config, None, |config| {
        let mut consumer: Consumer = config.create_with_context(Rebalances::default())?;
        let thread = thread::current();
        consumer.set_nonempty_callback(move || thread.unpark());
        Ok(consumer)
    })
}

/// The state that a reader's thread shares with its callers.
pub(super) struct ReaderState {
    /// `None` once the thread has ended.
    commands: Mutex<Option<Vec<Command>>>,
    /// The acknowledgements of each partition that is read. Empty unless the reader is a member of a group,
    /// or its subscription acknowledges messages in any order.
    pub(super) ack_logs: Mutex<Vec<Arc<AckLog>>>,
    pub(super) partition_numbers: Mutex<PartitionNumbers>,
    /// The topics that the thread reads or waits for.
    pub(super) wanted_topics: Mutex<TopicSelection>,
    /// The faults that keep records from arriving.
    pub(super) faults: Mutex<Vec<Fault>>,
    /// The reader's thread, which is unparked for each command.
    thread: Thread,
    /// Signals that the consumer has joined its group. It never has a permit; closing it is the signal.
    joined: Semaphore,
    /// Signals in the same way that the thread has ended and left its group.
    ended: Semaphore,
    /// `None` once the thread has ended. The thread must hold the last reference, since dropping the consumer
    /// blocks.
    pub(super) consumer: Mutex<Option<Arc<Consumer>>>,
}

/// A request to the reader's thread.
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

/// A subscription that the thread is to create, and to return through `reply`.
pub(super) struct NewSubscription {
    pub(super) pattern: Pattern,
    pub(super) options: Options,
    pub(super) start: StartOffsets,
    pub(super) reply: oneshot::Sender<Result<Subscription>>,
}

impl ReaderState {
    /// Creates the state of the current thread, which polls `consumer`.
    pub(super) fn new(consumer: Arc<Consumer>) -> Self {
        Self {
            commands: Mutex::new(Some(Vec::new())),
            ack_logs: Mutex::default(),
            partition_numbers: Mutex::default(),
            wanted_topics: Mutex::default(),
            faults: Mutex::default(),
            thread: thread::current(),
            joined: Semaphore::new(0),
            ended: Semaphore::new(0),
            consumer: Mutex::new(Some(consumer)),
        }
    }

    /// Queues a command, and wakes the thread. Drops the command if the thread has ended.
    pub(super) fn send(&self, command: Command) {
        if let Some(commands) = &mut *self.commands.lock() {
            commands.push(command);
        }
        self.thread.unpark();
    }

    /// Removes and returns the queued commands.
    pub(super) fn take_commands(&self) -> Vec<Command> {
        match &mut *self.commands.lock() {
            Some(commands) => mem::take(commands),
            None => Vec::new(),
        }
    }

    pub(super) fn has_commands(&self) -> bool {
        let commands = self.commands.lock();
        commands.as_ref().is_some_and(|commands| !commands.is_empty())
    }

    /// Stops accepting commands and releases the consumer, unless a command is waiting. Returns whether
    /// commands are no longer accepted.
    pub(super) fn try_close_commands(&self) -> bool {
        let mut commands = self.commands.lock();
        if commands.as_ref().is_some_and(Vec::is_empty) {
            *commands = None;
            *self.consumer.lock() = None;
        }
        commands.is_none()
    }

    /// Returns the consumer, unless the thread has ended.
    pub(super) fn consumer(&self) -> Option<Arc<Consumer>> {
        self.consumer.lock().clone()
    }

    /// Signals that the consumer has joined its group.
    pub(super) fn mark_joined(&self) {
        self.joined.close();
    }

    /// Signals that the thread has ended.
    pub(super) fn mark_ended(&self) {
        *self.commands.lock() = None;
        *self.consumer.lock() = None;
        self.joined.close();
        self.ended.close();
    }

    /// Waits until the consumer has joined its group, or the thread has ended.
    pub(super) async fn wait_until_joined(&self) {
        // This returns an error once the semaphore is closed, which is the signal.
        let _ = self.joined.acquire().await;
    }

    /// Waits until the thread has ended.
    pub(super) async fn wait_until_ended(&self) {
        // The error of the closed semaphore is the signal.
        let _ = self.ended.acquire().await;
    }

    pub(super) fn has_ended(&self) -> bool {
        self.commands.lock().is_none()
    }
}

/// Numbers the partitions of all topics that a reader has read, from 0. One `u64` in the receipt of a message
/// can then hold both partition and offset. A partition's name is like `orders/3`.
#[derive(Default)]
pub(super) struct PartitionNumbers {
    by_name: HashMap<Arc<str>, usize>,
    names: Vec<Arc<str>>,
}

impl PartitionNumbers {
    /// Returns the number of a partition, and assigns one if it has none. The number never changes.
    pub(super) fn get_or_assign(&mut self, name: String) -> usize {
        *self.by_name.entry(name.into()).or_insert_with_key(|name| {
            self.names.push(Arc::clone(name));
            self.names.len() - 1
        })
    }

    /// Returns the name of the partition with this number.
    pub(super) fn name(&self, number: usize) -> Arc<str> {
        Arc::clone(&self.names[number])
    }
}
