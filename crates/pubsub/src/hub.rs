//! Delivers messages to the subscriptions of this process.
//!
//! A backend passes everything it receives to a [`Hub`]. The hub matches each message against all patterns,
//! and pushes it into the *channel* of each match. A channel buffers messages until subscriptions read them:
//!
//! - A *ring* is shared by subscriptions with the same pattern and capacity that drop their oldest messages.
//!   Each reads every message.
//! - A *queue* serves any other subscription, or a group. Each message is read once.

use std::{
    collections::HashMap,
    mem, ptr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Waker,
};

use parking_lot::Mutex;

use crate::{
    Cause, Event, Message, Options, Overflow, Pattern, Stats, Subscription, routes::Routes,
    subscription::SubscriptionHook,
};

mod cycle;
mod grace;
mod handler;
mod matches;
mod queue;
mod ring;
mod site;
mod task;
mod waits;

use handler::Poller;
use matches::Match;
use queue::Queue;
use ring::Ring;
pub(crate) use site::from_this_branch;
pub(crate) use waits::Registration;

/// The maximum number of messages that a reader takes at a time.
const MAX_READ_BATCH: usize = 32;
/// Subscriptions with less capacity than this are woken immediately, not at the end of a [`DeliveryBatch`].
const SMALL_CAPACITY: usize = 1024;

/// Routes messages to subscriptions. Dropping the hub closes them, after they have received the queued messages.
///
/// ```
/// use pubsub::{Message, Options, backend::{DeliveryBatch, Hub}};
///
/// let hub = Hub::new("my-backend");
/// let mut orders = hub.subscribe(&"orders.*".parse()?, &Options::new(), None).expect("the hub is open");
///
/// let message = Message::new(&"orders.created".parse()?, "7");
/// hub.try_deliver(message, &mut DeliveryBatch::default()).expect("no subscription blocks");
/// assert!(orders.try_next().is_some());
/// # Ok::<(), pubsub::Error>(())
/// ```
#[derive(Debug)]
pub struct Hub(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The label of the backend in metrics.
    backend: &'static str,
    routes: Routes<Arc<Channel>>,
    /// The channels that new subscriptions may join.
    channels: Mutex<Channels>,
    /// The number of the next channel.
    next_number: AtomicU64,
}

#[derive(Debug, Default)]
struct Channels {
    open: HashMap<ChannelKey, Arc<Channel>>,
    is_closed: bool,
}

/// Subscriptions with equal keys share a channel.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum ChannelKey {
    /// Each subscription gets every message. The number is the capacity.
    Ring(Pattern, usize),
    /// One subscription of the group gets each message. The string is the name of the group.
    Group(Pattern, Arc<str>),
    /// The channel is not shared. Its own number makes the key unique.
    Exclusive(Pattern, u64),
}

impl ChannelKey {
    const fn pattern(&self) -> &Pattern {
        let (Self::Ring(pattern, _) | Self::Group(pattern, _) | Self::Exclusive(pattern, _)) = self;
        pattern
    }
}

/// Holds messages until subscriptions read them.
#[derive(Debug)]
struct Channel {
    /// Identifies the channel, and orders the reservations of publishers.
    number: u64,
    /// Whether readers are woken for each message, and not at the end of its [`DeliveryBatch`].
    wakes_at_once: bool,
    kind: Kind,
}

/// The buffer of a channel. It is boxed, so that its lock shares no cache line with the fields of `Channel`,
/// which every delivery and read uses.
#[derive(Debug)]
enum Kind {
    Ring(Box<Ring>),
    Queue(Box<Queue>),
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// At least one event was read; these are the counts.
    Events(Stats),
    /// No event yet.
    Nothing,
    /// No event, and none will follow.
    End,
}

/// A batch of up to 256 messages that are delivered one after the other.
///
/// Dropping the batch wakes each waiting subscriber once. Subscribers with a capacity below 1,024 are woken
/// for each message instead, because the rest of the batch might exceed their capacity.
#[derive(Debug, Default)]
pub struct DeliveryBatch {
    wakers: Vec<Waker>,
}

/// The error returned when a subscription with [`Overflow::Block`] is full. It contains the message, which was not
/// delivered to any subscription.
#[derive(Clone, Debug)]
pub struct Full(pub Message);

/// The error returned when the hub is closed. The message was not delivered to any subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

/// The reason why [`Hub::deliver`] has given up. The message was not delivered to any subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Undelivered {
    /// The hub was closed during the wait.
    Closed,
    /// The wait would never end, because the full subscription is not read until this call returns.
    Deadlock,
}

impl Hub {
    /// Creates a hub without subscriptions. `backend` is the name of the backend, which is used as a label in
    /// metrics.
    #[must_use]
    pub fn new(backend: &'static str) -> Self {
        Self(Arc::new(Inner {
            backend,
            routes: Routes::default(),
            channels: Mutex::default(),
            next_number: AtomicU64::new(0),
        }))
    }

    /// Subscribes to the messages that match `pattern`, from now on. `hook` is dropped together with the
    /// subscription.
    ///
    /// # Errors
    ///
    /// [`Closed`] after [`close`](Self::close).
    pub fn subscribe(
        &self,
        pattern: &Pattern,
        options: &Options,
        hook: Option<Box<dyn SubscriptionHook>>,
    ) -> Result<Subscription, Closed> {
        Ok(Subscription::new(
            self.add_reader(pattern, options)?,
            options,
            hook,
        ))
    }

    /// Joins the channel for this pattern and these options, and creates it if there is none.
    fn add_reader(&self, pattern: &Pattern, options: &Options) -> Result<ChannelReader, Closed> {
        let hub = &self.0;
        let mut channels = hub.channels.lock();
        if channels.is_closed {
            return Err(Closed);
        }

        let number = hub.next_number.fetch_add(1, Ordering::Relaxed);
        let key = match (&options.group, options.overflow.unwrap_or_default()) {
            (Some(group), _) => ChannelKey::Group(pattern.clone(), Arc::clone(group)),
            (None, Overflow::DropOldest) => ChannelKey::Ring(pattern.clone(), options.capacity),
            (None, _) => ChannelKey::Exclusive(pattern.clone(), number),
        };

        let (channel, is_new) = match channels.open.get(&key) {
            // A finished channel accepts no more messages, so a new one replaces it.
            Some(channel) if !channel.is_finished() => (Arc::clone(channel), false),
            _ => (Arc::new(Channel::new(number, &key, options)), true),
        };

        // A channel has a reader before publishers can find it.
        let index = channel.add_reader();
        if is_new {
            channels.open.insert(key.clone(), Arc::clone(&channel));
            hub.routes.insert(pattern, Arc::clone(&channel));
        }
        drop(channels);

        Ok(ChannelReader {
            hub: Arc::clone(hub),
            key,
            channel,
            index,
            poller: None,
        })
    }

    /// Delivers a message without waiting, as part of a batch.
    ///
    /// # Errors
    ///
    /// [`Full`] when a subscription with [`Overflow::Block`] has no capacity left.
    pub fn try_deliver(&self, message: Message, batch: &mut DeliveryBatch) -> Result<(), Full> {
        // The channels that match the topic come from a cache of this thread. `put_back` below returns them.
        let matched = Match::take(message.topic(), &self.0.routes);

        // A blocking queue is one under `Overflow::Block`. `try_reserve_all` takes a slot in each of them or
        // in none, so that a message never reaches only some subscriptions. The pushes below use those slots.
        let blocking_queues = matched
            .channels
            .iter()
            .filter_map(|channel| channel.blocking_queue());
        let has_capacity = !matched.has_blocking_queue || queue::try_reserve_all(blocking_queues);

        let result = if has_capacity {
            // The last channel gets the message itself, which saves a clone.
            if let Some((last, others)) = matched.channels.split_last() {
                for channel in others {
                    channel.push(message.clone(), &mut batch.wakers);
                }
                last.push(message, &mut batch.wakers);
            }
            Ok(())
        } else {
            Err(Full(message))
        };

        matched.put_back();
        result
    }

    /// Delivers a message once all matching subscriptions have capacity for it.
    ///
    /// Cancel safe: if you drop the call, no subscription receives the message.
    ///
    /// # Errors
    ///
    /// [`Undelivered`] when the hub is closed during the wait, or the wait would never end.
    pub async fn deliver(&self, message: Message, batch: &mut DeliveryBatch) -> Result<(), Undelivered> {
        let Err(Full(message)) = self.try_deliver(message, batch) else {
            return Ok(());
        };

        // Boxed, so that the future of a delivery that does not wait stays small.
        Box::pin(self.wait_and_deliver(message, batch)).await
    }

    async fn wait_and_deliver(&self, message: Message, batch: &mut DeliveryBatch) -> Result<(), Undelivered> {
        // The subscribers must run now, or they would never free capacity.
        batch.wake();

        let mut channels = Vec::new();
        self.0
            .routes
            .for_each(message.topic(), |channel| channels.push(Arc::clone(channel)));

        // The batch is part of the caller's future, unlike the state of this call.
        let caller = site::caller(ptr::from_mut(batch).addr());
        let reservations = waits::reserve_all(&channels, caller).await?;

        // The hub may have been closed during the wait.
        if self.0.channels.lock().is_closed {
            return Err(Undelivered::Closed);
        }

        // Dropping a reservation would free its slot. After a commit, the slot stays taken for the push
        // below.
        for reservation in reservations {
            reservation.commit();
        }
        for channel in &channels {
            channel.push(message.clone(), &mut batch.wakers);
        }
        Ok(())
    }

    /// Reports to every subscription that messages may be missing at this point.
    pub fn gap(&self, cause: Cause) {
        self.gap_where(cause, |_| true);
    }

    /// Reports a gap to the subscriptions for whose pattern `is_affected` returns `true`.
    pub fn gap_where(&self, cause: Cause, is_affected: impl Fn(&Pattern) -> bool) {
        for (key, channel) in &self.0.channels.lock().open {
            if !is_affected(key.pattern()) {
                continue;
            }

            match &channel.kind {
                Kind::Ring(ring) => ring.gap(cause),
                Kind::Queue(queue) => queue.gap(cause),
            }
        }
    }

    /// Closes all subscriptions. Subscribers still receive the messages that are already queued.
    pub fn close(&self) {
        let mut channels = self.0.channels.lock();
        channels.is_closed = true;

        for channel in channels.open.values() {
            match &channel.kind {
                Kind::Ring(ring) => ring.close(),
                Kind::Queue(queue) => queue.close(),
            }
        }
    }
}

impl DeliveryBatch {
    /// Wakes the subscribers that have received messages in this batch so far, without waiting for the batch to be
    /// dropped.
    pub fn wake(&mut self) {
        if !self.wakers.is_empty() {
            wake_all(mem::take(&mut self.wakers));
        }
    }
}

/// This is a separate function, so that a delivery that wakes no subscriber stays short.
#[cold]
fn wake_all(wakers: Vec<Waker>) {
    for waker in wakers {
        waker.wake();
    }
}

impl Drop for DeliveryBatch {
    #[inline]
    fn drop(&mut self) {
        self.wake();
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        self.close();
    }
}

impl Channel {
    fn new(number: u64, key: &ChannelKey, options: &Options) -> Self {
        let capacity = options.capacity;
        let kind = match key {
            ChannelKey::Ring(..) => Kind::Ring(Box::new(Ring::new(capacity))),
            ChannelKey::Group(..) | ChannelKey::Exclusive(..) => {
                let overflow = options.overflow.unwrap_or_default();
                Kind::Queue(Box::new(Queue::new(capacity, overflow)))
            }
        };

        Self {
            number,
            wakes_at_once: capacity < SMALL_CAPACITY,
            kind,
        }
    }

    /// Adds a reader and returns its number.
    fn add_reader(&self) -> usize {
        match &self.kind {
            Kind::Ring(ring) => ring.add_reader(),
            Kind::Queue(queue) => queue.add_reader(),
        }
    }

    /// Adds a message, and adds the wakers of the waiting readers to `wakers`.
    #[inline(always)]
    fn push(&self, message: Message, wakers: &mut Vec<Waker>) {
        match &self.kind {
            Kind::Ring(ring) => ring.push(message, wakers),
            Kind::Queue(queue) => queue.push(message, wakers),
        }

        if self.wakes_at_once && !wakers.is_empty() {
            wake_all(mem::take(wakers));
        }
    }

    /// Frees what the channel holds after the last reader has left. The caches of [`Match`] may keep the
    /// channel itself for longer.
    fn clear(&self) {
        match &self.kind {
            Kind::Ring(ring) => ring.clear(),
            Kind::Queue(queue) => queue.clear(),
        }
    }

    /// Returns whether the channel accepts no more messages, so that no subscription may join it.
    fn is_finished(&self) -> bool {
        matches!(&self.kind, Kind::Queue(queue) if queue.is_finished())
    }

    /// Returns the queue if publishers wait for it.
    fn blocking_queue(&self) -> Option<&Queue> {
        match &self.kind {
            Kind::Queue(queue) if queue.blocks() => Some(queue),
            Kind::Queue(_) | Kind::Ring(_) => None,
        }
    }
}

impl PartialEq for Channel {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

/// The position of a subscription in its channel. Dropping it leaves the channel.
#[derive(Debug)]
pub(crate) struct ChannelReader {
    hub: Arc<Inner>,
    key: ChannelKey,
    channel: Arc<Channel>,
    /// The index of this reader in the ring or queue.
    index: usize,
    /// Known only if publishers wait for this reader.
    poller: Option<Poller>,
}

impl ChannelReader {
    pub(crate) fn backend(&self) -> &'static str {
        self.hub.backend
    }

    /// Returns whether publishers wait for this reader. If so, it has to report its polls and events.
    pub(crate) fn blocks(&self) -> bool {
        self.channel.blocking_queue().is_some()
    }

    /// Notes that the current task polls this reader. `is_resumed` says that the same call has found no event
    /// before.
    #[inline(never)]
    pub(crate) fn note_poll(&mut self, waker: Option<&Waker>, is_resumed: bool) {
        if let Some(queue) = self.channel.blocking_queue() {
            Poller::note_poll(&mut self.poller, queue, self.index, waker, is_resumed);
        }
    }

    /// Notes that the last poll has returned an event.
    pub(crate) fn note_event(&mut self) {
        if let (Some(poller), Some(queue)) = (&mut self.poller, self.channel.blocking_queue()) {
            poller.note_event(queue, self.index);
        }
    }

    /// Takes the next events in reverse order, so that the caller can pop them. Registers the waker if there
    /// are none.
    pub(crate) fn read(&self, events: &mut Vec<Event>, waker: Option<&Waker>) -> Read {
        match &self.channel.kind {
            Kind::Ring(ring) => ring.read(self.index, events, waker),
            Kind::Queue(queue) => queue.read(self.index, events, waker),
        }
    }

    /// Puts unconsumed events back into the group's queue, so that other members receive them.
    pub(crate) fn put_back(&self, events: Vec<Event>) {
        if let (ChannelKey::Group(..), Kind::Queue(queue)) = (&self.key, &self.channel.kind) {
            queue.put_back(events);
        }
    }
}

impl Drop for ChannelReader {
    fn drop(&mut self) {
        // Hold the lock, so that no subscription joins in the meantime.
        let mut channels = self.hub.channels.lock();
        let remaining = match &self.channel.kind {
            Kind::Ring(ring) => ring.remove_reader(self.index),
            Kind::Queue(queue) => queue.remove_reader(self.index),
        };

        if remaining == 0 {
            // A new channel may have replaced this one.
            if channels.open.get(&self.key) == Some(&self.channel) {
                channels.open.remove(&self.key);
            }

            self.hub.routes.remove(self.key.pattern(), &self.channel);
            drop(channels);
            self.channel.clear();
        } else if self.blocks() {
            drop(channels);
            waits::search_again(&self.channel);
        }
    }
}
