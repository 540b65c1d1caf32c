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

/// The messages in flight, in a bounded number. Each message has a ticket, which the driver's report returns.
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
    all: Vec<Entry>,
    /// The unused indices of `all`.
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
    /// The caller no longer waits; the last report frees the entry.
    is_abandoned: bool,
}

/// A ticket has the index of an entry in its upper bits, and that of a message within the entry in these
/// lower bits.
const INDEX_BITS: u32 = usize::BITS / 2;

impl InFlight {
    pub(super) fn new(in_flight: u32) -> Self {
        Self {
            entries: Mutex::default(),
            permits: Semaphore::new(in_flight as usize),
        }
    }

    /// Waits until this many more messages may be in flight. Returns `None` once this is closed.
    pub(super) async fn reserve(&self, messages: u32) -> Option<ReportFuture<'_>> {
        self.permits
            .acquire_many(messages)
            .await
            .ok()
            .map(|permits| self.add_entry(permits, messages))
    }

    /// Reserves this many messages, if they may be in flight now.
    pub(super) fn try_reserve(&self, messages: u32) -> Option<ReportFuture<'_>> {
        self.permits
            .try_acquire_many(messages)
            .ok()
            .map(|permits| self.add_entry(permits, messages))
    }

    fn add_entry(&self, permits: SemaphorePermit<'_>, messages: u32) -> ReportFuture<'_> {
        // `report` returns the permits.
        permits.forget();

        let mut entries = self.entries.lock();
        let entry = entries.free.pop().unwrap_or_else(|| {
            entries.all.push(Entry::default());
            entries.all.len() as u32 - 1
        });
        let state = &mut entries.all[entry as usize];

        state.messages = messages;
        state.unreported = messages;
        ReportFuture {
            in_flight: self,
            entry,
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
        let entry = (ticket >> INDEX_BITS) as u32;
        let message = ticket & ((1 << INDEX_BITS) - 1);
        let mut entries = self.entries.lock();
        let state = &mut entries.all[entry as usize];

        if let Some(error) = error {
            state.failed.push((message as u32, error));
        }

        state.unreported -= 1;
        if state.unreported > 0 {
            return;
        }

        let messages = state.messages;
        let waker = state.waker.take();

        if state.is_abandoned {
            entries.release(entry);
        }

        drop(entries);
        self.permits.add_permits(messages as usize);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Entries {
    fn release(&mut self, entry: u32) {
        self.all[entry as usize] = Entry::default();
        self.free.push(entry);
    }
}

/// Resolves when all messages of an entry are reported, to the failed ones with their indices.
#[must_use]
#[derive(Debug)]
pub(super) struct ReportFuture<'a> {
    in_flight: &'a InFlight,
    entry: u32,
}

impl ReportFuture<'_> {
    /// Returns the ticket for the message with this index.
    pub(super) fn ticket(&self, message: u32) -> usize {
        (self.entry as usize) << INDEX_BITS | message as usize
    }
}

impl Future for ReportFuture<'_> {
    type Output = Vec<(u32, KafkaError)>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut entries = self.in_flight.entries.lock();
        let state = &mut entries.all[self.entry as usize];
        if state.unreported == 0 {
            return Poll::Ready(std::mem::take(&mut state.failed));
        }

        match &mut state.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            waker => *waker = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

impl Drop for ReportFuture<'_> {
    fn drop(&mut self) {
        let mut entries = self.in_flight.entries.lock();
        let state = &mut entries.all[self.entry as usize];
        if state.unreported == 0 {
            entries.release(self.entry);
        } else {
            state.is_abandoned = true;
            state.waker = None;
        }
    }
}
