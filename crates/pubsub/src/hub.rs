//! For implementors of a backend: delivers messages to the subscriptions of this process.
//!
//! A backend asks its server for a superset of what the subscriptions want, and passes everything it receives
//! to a [`Hub`]. The hub matches each message against all patterns, and applies the overflow policy of each
//! subscription that has no room. Wildcards and overflow therefore behave the same on every backend.

use std::{
    collections::HashMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Waker,
};

use parking_lot::Mutex;

use crate::{Cause, Event, Message, Options, Overflow, Pattern, Stats, Subscription, routes::Routes};
pub use crate::{
    message::{Acknowledge, Publisher, Receipt, Received},
    subscription::Link,
};

mod matches;
mod queue;
mod ring;

use matches::Match;
use queue::Queue;
use ring::Ring;

/// The most messages that a reader takes at once.
const TAKE: usize = 32;
/// Subscriptions with less capacity than this are woken at once, not at the end of a [`Lot`].
const SMALL: usize = 1024;

/// Routes messages to subscriptions. Dropping the hub ends them, after they have received the queued
/// messages.
#[derive(Debug)]
pub struct Hub(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The label of the backend in metrics.
    backend: &'static str,
    routes: Routes<Arc<Channel>>,
    /// The channels that new subscriptions may join.
    channels: Mutex<Channels>,
    last: AtomicU64,
}

#[derive(Debug, Default)]
struct Channels {
    open: HashMap<ChannelKey, Arc<Channel>>,
    is_closed: bool,
}

/// Subscriptions with equal keys share a channel.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum ChannelKey {
    /// Each subscription gets every message.
    Ring(Pattern, usize),
    /// One subscription of the group gets each message.
    Group(Pattern, Arc<str>),
    /// The channel is not shared.
    Own(Pattern, u64),
}

impl ChannelKey {
    const fn pattern(&self) -> &Pattern {
        let (Self::Ring(pattern, _) | Self::Group(pattern, _) | Self::Own(pattern, _)) = self;
        pattern
    }
}

/// Holds messages until subscriptions read them.
#[derive(Debug)]
struct Channel {
    number: u64,
    /// Whether readers are woken for each message.
    is_small: bool,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Ring(Ring),
    Queue(Queue),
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
pub struct Lot {
    wakers: Vec<Waker>,
}

/// A subscription under [`Overflow::Block`] has no room. No subscription got the message, which is returned
/// here.
#[derive(Clone, Debug)]
pub struct Full(pub Message);

/// The hub is closed. No subscription got the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

impl Hub {
    /// Creates a hub for the messages of this backend.
    #[must_use]
    pub fn new(backend: &'static str) -> Self {
        Self(Arc::new(Inner {
            backend,
            routes: Routes::default(),
            channels: Mutex::default(),
            last: AtomicU64::new(0),
        }))
    }

    /// Subscribes to all messages delivered from now on. The subscription owns `link`, and drops it when it
    /// ends.
    ///
    /// # Errors
    ///
    /// [`Closed`] after [`close`](Self::close).
    pub fn subscribe(
        &self,
        pattern: &Pattern,
        options: &Options,
        link: Option<Box<dyn Link>>,
    ) -> Result<Subscription, Closed> {
        Ok(Subscription::new(self.enter(pattern, options)?, options, link))
    }

    fn enter(&self, pattern: &Pattern, options: &Options) -> Result<ChannelReader, Closed> {
        let hub = &self.0;
        let mut channels = hub.channels.lock();
        if channels.is_closed {
            return Err(Closed);
        }

        let number = hub.last.fetch_add(1, Ordering::Relaxed);
        let key = match (&options.group, options.overflow.unwrap_or_default()) {
            (Some(group), _) => ChannelKey::Group(pattern.clone(), Arc::clone(group)),
            (None, Overflow::DropOldest) => ChannelKey::Ring(pattern.clone(), options.capacity),
            (None, _) => ChannelKey::Own(pattern.clone(), number),
        };

        let known = channels
            .open
            .get(&key)
            .filter(|channel| !channel.is_over())
            .cloned();

        let channel = known.clone().unwrap_or_else(|| {
            let kind = match key {
                ChannelKey::Ring(..) => Kind::Ring(Ring::new(options.capacity)),
                ChannelKey::Group(..) | ChannelKey::Own(..) => {
                    Kind::Queue(Queue::new(options.capacity, options.overflow.unwrap_or_default()))
                }
            };

            Arc::new(Channel {
                number,
                is_small: options.capacity < SMALL,
                kind,
            })
        });

        let place = match &channel.kind {
            Kind::Ring(ring) => ring.enter(),
            Kind::Queue(queue) => queue.enter(),
        };

        if known.is_none() {
            channels.open.insert(key.clone(), Arc::clone(&channel));
            hub.routes.insert(pattern, Arc::clone(&channel));
        }

        drop(channels);

        Ok(ChannelReader {
            hub: Arc::clone(hub),
            key,
            channel,
            index: place,
        })
    }

    /// Delivers a message without waiting, as part of a batch.
    ///
    /// # Errors
    ///
    /// [`Full`] when a subscription under [`Overflow::Block`] has no room.
    pub fn try_deliver(&self, message: Message, batch: &mut Lot) -> Result<(), Full> {
        let found = Match::of(message.topic(), &self.0.routes);
        let blocking = found.channels.iter().filter_map(|channel| channel.blocking());
        let result = if found.blocks && !queue::try_take_room(blocking) {
            Err(Full(message))
        } else {
            // The last channel gets the message itself, which saves a clone.
            if let Some((last, others)) = found.channels.split_last() {
                others
                    .iter()
                    .for_each(|channel| channel.push(message.clone(), &mut batch.wakers));
                last.push(message, &mut batch.wakers);
            }

            Ok(())
        };

        found.keep();
        result
    }

    /// Delivers a message once all matching subscriptions have room for it.
    ///
    /// Cancel-safe: a dropped call has delivered the message to no subscription.
    ///
    /// # Errors
    ///
    /// [`Closed`] when the hub is closed during the wait.
    pub async fn deliver(&self, message: Message, batch: &mut Lot) -> Result<(), Closed> {
        let Err(Full(message)) = self.try_deliver(message, batch) else {
            return Ok(());
        };

        batch.wake();
        let mut channels = Vec::new();
        self.0
            .routes
            .for_each(message.topic(), |channel| channels.push(Arc::clone(channel)));

        // All publishers reserve room in the same order, so they cannot deadlock.
        channels.sort_unstable_by_key(|channel| channel.number);
        let mut rooms = Vec::new();
        for queue in channels.iter().filter_map(|channel| channel.blocking()) {
            rooms.push(queue.reserve().await);
        }

        if self.0.channels.lock().is_closed {
            return Err(Closed);
        }

        rooms.into_iter().for_each(queue::ReservedRoom::fill);
        channels
            .iter()
            .for_each(|channel| channel.push(message.clone(), &mut batch.wakers));
        Ok(())
    }

    /// Reports to every subscription that messages may be missing at this point.
    pub fn gap(&self, cause: Cause) {
        self.gap_of(cause, |_| true);
    }

    /// Reports a gap to the subscriptions whose pattern `concerns` selects.
    pub fn gap_of(&self, cause: Cause, concerns: impl Fn(&Pattern) -> bool) {
        for (key, channel) in &self.0.channels.lock().open {
            if !concerns(key.pattern()) {
                continue;
            }

            match &channel.kind {
                Kind::Ring(ring) => ring.gap(cause),
                Kind::Queue(queue) => queue.gap(cause),
            }
        }
    }

    /// Ends every subscription, after it has received its queued messages.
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

impl Lot {
    /// Wakes the subscribers that wait for the messages delivered so far.
    pub fn wake(&mut self) {
        if !self.wakers.is_empty() {
            wake_all(mem::take(&mut self.wakers));
        }
    }
}

/// This is a function of its own, so that a delivery that wakes no subscriber stays short.
#[cold]
fn wake_all(wakers: Vec<Waker>) {
    wakers.into_iter().for_each(Waker::wake);
}

impl Drop for Lot {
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
    #[inline(always)]
    fn push(&self, message: Message, wakers: &mut Vec<Waker>) {
        match &self.kind {
            Kind::Ring(ring) => ring.push(message, wakers),
            Kind::Queue(queue) => queue.push(message, wakers),
        }

        if self.is_small && !wakers.is_empty() {
            wake_all(mem::take(wakers));
        }
    }

    /// Frees what the channel holds after the last reader has left. Threads may remember the channel for
    /// longer.
    fn clear(&self) {
        match &self.kind {
            Kind::Ring(ring) => ring.clear(),
            Kind::Queue(queue) => queue.clear(),
        }
    }

    fn is_over(&self) -> bool {
        matches!(&self.kind, Kind::Queue(queue) if queue.is_over())
    }

    /// Returns the queue if publishers wait for it.
    fn blocking(&self) -> Option<&Queue> {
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
    index: usize,
}

impl ChannelReader {
    pub(crate) fn backend(&self) -> &'static str {
        self.hub.backend
    }

    /// Takes the next events in reverse order, or registers the waker if there are none.
    pub(crate) fn read(&self, events: &mut Vec<Event>, waker: Option<&Waker>) -> Read {
        match &self.channel.kind {
            Kind::Ring(ring) => ring.read(self.index, events, waker),
            Kind::Queue(queue) => queue.read(self.index, events, waker),
        }
    }

    /// Returns events that were taken but not consumed to the group, for its other members.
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
        let left = match &self.channel.kind {
            Kind::Ring(ring) => ring.leave(self.index),
            Kind::Queue(queue) => queue.leave(self.index),
        };

        if left == 0 {
            // A new channel may have replaced this one.
            if channels.open.get(&self.key) == Some(&self.channel) {
                channels.open.remove(&self.key);
            }

            self.hub.routes.remove(self.key.pattern(), &self.channel);
            drop(channels);
            self.channel.clear();
        }
    }
}
