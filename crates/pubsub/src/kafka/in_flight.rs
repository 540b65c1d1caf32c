//! Tracks the messages that the brokers have yet to confirm.
//!
//! A caller reserves an entry for its messages, and sends each with a ticket: a number that names the entry
//! and the message. librdkafka ("the driver") returns the ticket in its delivery report. The last report of
//! an entry wakes the caller.

use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use rdkafka::error::KafkaError;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Tracks the messages in flight, and limits their number.
///
/// A ticket is a number, so a message costs no allocation. The messages of a batch share one entry, which is
/// woken once.
#[derive(Debug)]
pub(super) struct InFlight {
    entries: Mutex<Entries>,
    /// One permit for each further message that may be in flight.
    permits: Semaphore,
}

#[derive(Debug, Default)]
struct Entries {
    slots: Vec<Entry>,
    /// The unused indices of `slots`.
    free: Vec<u32>,
}

#[derive(Debug, Default)]
struct Entry {
    /// The number of messages that were reserved, and so of the permits that the entry holds.
    messages: u32,
    /// How many of them have no delivery report yet.
    unreported: u32,
    /// The errors, each with the index of its message.
    failed: Vec<(u32, KafkaError)>,
    waker: Option<Waker>,
    /// Whether the caller no longer waits. The last report then frees the entry.
    is_abandoned: bool,
}

/// A ticket has the index of an entry in its upper bits, and that of a message within the entry in these
/// lower bits.
const MESSAGE_INDEX_BITS: u32 = usize::BITS / 2;
const MESSAGE_INDEX_MASK: usize = (1 << MESSAGE_INDEX_BITS) - 1;

impl InFlight {
    pub(super) fn new(max_messages: u32) -> Self {
        Self {
            entries: Mutex::default(),
            permits: Semaphore::new(max_messages as usize),
        }
    }

    /// Waits until this many more messages may be in flight. Returns `None` once this is closed.
    pub(super) async fn reserve(&self, messages: u32) -> Option<ReportFuture<'_>> {
        let permits = self.permits.acquire_many(messages).await.ok()?;
        Some(self.add_entry(permits, messages))
    }

    /// Reserves this many messages, if they may be in flight now.
    pub(super) fn try_reserve(&self, messages: u32) -> Option<ReportFuture<'_>> {
        let permits = self.permits.try_acquire_many(messages).ok()?;
        Some(self.add_entry(permits, messages))
    }

    fn add_entry(&self, permits: SemaphorePermit<'_>, messages: u32) -> ReportFuture<'_> {
        // The permits stay taken even if the caller gives up. `report` returns them after the last delivery
        // report.
        permits.forget();

        let mut entries = self.entries.lock();
        let entry_index = entries.allocate();
        let entry = &mut entries.slots[entry_index as usize];

        entry.messages = messages;
        entry.unreported = messages;
        ReportFuture {
            in_flight: self,
            entry_index,
        }
    }

    /// Accepts no more messages.
    pub(super) fn close(&self) {
        self.permits.close();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.permits.is_closed()
    }

    /// Records that the message with this ticket is stored, or why not.
    pub(super) fn report(&self, ticket: usize, error: Option<KafkaError>) {
        let entry_index = (ticket >> MESSAGE_INDEX_BITS) as u32;
        let message_index = (ticket & MESSAGE_INDEX_MASK) as u32;

        let mut entries = self.entries.lock();
        let entry = &mut entries.slots[entry_index as usize];

        if let Some(error) = error {
            entry.failed.push((message_index, error));
        }

        entry.unreported -= 1;
        if entry.unreported > 0 {
            return;
        }

        let messages = entry.messages;
        let waker = entry.waker.take();

        if entry.is_abandoned {
            entries.release(entry_index);
        }

        drop(entries);
        self.permits.add_permits(messages as usize);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Entries {
    /// Returns the index of an unused entry.
    fn allocate(&mut self) -> u32 {
        if let Some(entry_index) = self.free.pop() {
            return entry_index;
        }

        self.slots.push(Entry::default());
        self.slots.len() as u32 - 1
    }

    fn release(&mut self, entry_index: u32) {
        self.slots[entry_index as usize] = Entry::default();
        self.free.push(entry_index);
    }
}

/// Waits until all messages of an entry are reported. Its output is the index and the error of each message
/// that failed.
#[must_use]
#[derive(Debug)]
pub(super) struct ReportFuture<'a> {
    in_flight: &'a InFlight,
    entry_index: u32,
}

impl ReportFuture<'_> {
    /// Returns the ticket for the message with this index.
    pub(super) fn ticket(&self, message_index: u32) -> usize {
        ((self.entry_index as usize) << MESSAGE_INDEX_BITS) | message_index as usize
    }
}

impl Future for ReportFuture<'_> {
    type Output = Vec<(u32, KafkaError)>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut entries = self.in_flight.entries.lock();
        let entry = &mut entries.slots[self.entry_index as usize];
        if entry.unreported == 0 {
            return Poll::Ready(std::mem::take(&mut entry.failed));
        }

        match &mut entry.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            empty_slot @ None => *empty_slot = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

/// The entry must not be reused while the driver still has tickets for it. In that case, `report` frees it.
impl Drop for ReportFuture<'_> {
    fn drop(&mut self) {
        let mut entries = self.in_flight.entries.lock();
        let entry = &mut entries.slots[self.entry_index as usize];
        if entry.unreported == 0 {
            entries.release(self.entry_index);
        } else {
            entry.is_abandoned = true;
            entry.waker = None;
        }
    }
}
