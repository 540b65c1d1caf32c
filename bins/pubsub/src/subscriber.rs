//! Reads a subscription, and records its events in a [`DeliveryCheck`].

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bench::Stage;
use clock::{Clock, PreciseClock, Time};
use parking_lot::Mutex;
use pubsub::{Event, Subscription};
use tokio::sync::watch;

use crate::{
    delivery_check::{DeliveryCheck, Published},
    payload::SendTimes,
};

/// A subscription that is read.
pub(crate) struct Subscriber {
    pub(crate) subscription: Subscription,
    pub(crate) check: Arc<Mutex<DeliveryCheck>>,
    /// How long nothing is read after the first message of the measurement.
    pub(crate) stall: Option<Duration>,
    /// For `--lose-message`: counts down to the message that is discarded without being recorded.
    pub(crate) messages_until_loss: Option<usize>,
}

/// The state that all subscribers share.
pub(crate) struct ReaderState {
    pub(crate) published: Published,
    /// The time from the call that publishes a message until it is read.
    pub(crate) delivery: Stage,
    /// The time from when publishing was due until the message is read.
    pub(crate) end_to_end: Stage,
    pub(crate) clock: PreciseClock,
    /// When the last timed message was read, in nanoseconds of `clock`. Probes are not timed.
    pub(crate) last_delivery_nanos: AtomicU64,
    /// Whether the warm-up is over.
    pub(crate) is_measuring: AtomicBool,
    /// Whether all publishers have ended.
    pub(crate) is_over: watch::Sender<bool>,
    /// Whether the bus is being closed. A subscription that ends before was disconnected.
    pub(crate) is_closing: AtomicBool,
}

/// The maximum number of events that are recorded before other tasks have their turn.
const MAX_EVENTS_PER_TURN: usize = 128;

impl Subscriber {
    pub(crate) async fn run(mut self, reading: Arc<ReaderState>) {
        while let Some(event) = self.subscription.next().await {
            let may_have_more = self.record_ready(event, &reading);
            if may_have_more {
                // A subscription that always has another event never suspends this task, so yield here.
                tokio::task::yield_now().await;
            }

            if let Some(stall) = self
                .stall
                .take_if(|_| reading.is_measuring.load(Ordering::Acquire))
            {
                let mut is_over = reading.is_over.subscribe();
                // The stall ends after its time or with the run, whichever comes first.
                let _ = tokio::time::timeout(stall, is_over.wait_for(|is_over| *is_over)).await;
            }
        }
    }

    /// Records an event, and those that are ready after it. Returns `false` if no more are ready, and `true`
    /// if it stopped for the end of its turn or for the stall.
    fn record_ready(&mut self, mut event: Event, reading: &ReaderState) -> bool {
        let check = Arc::clone(&self.check);
        let mut check = check.lock();
        for remaining in (0..MAX_EVENTS_PER_TURN).rev() {
            if !self.count_down_to_loss(&event) {
                // Loaded after the event was received: a `Closed` that closing has caused must see the flag.
                let is_closing = matches!(event, Event::Closed) && reading.is_closing.load(Ordering::Acquire);
                if let Some(times) = check.record(&event, &reading.published, is_closing) {
                    reading.record_latency(times);
                }
            }

            if remaining == 0 || self.stall.is_some() {
                break;
            }

            match self.subscription.try_next() {
                Some(next) => event = next,
                None => return false,
            }
        }

        true
    }

    /// Counts a message for `--lose-message`, and returns whether this is the one to discard.
    fn count_down_to_loss(&mut self, event: &Event) -> bool {
        let (Event::Message(_), Some(remaining)) = (event, &mut self.messages_until_loss) else {
            return false;
        };

        *remaining -= 1;
        if *remaining > 0 {
            return false;
        }

        self.messages_until_loss = None;
        true
    }
}

impl ReaderState {
    /// Forgets the times of the warm-up, and lets a subscriber stall.
    pub(crate) fn begin_measurement(&self) {
        self.delivery.reset();
        self.end_to_end.reset();
        self.is_measuring.store(true, Ordering::Release);
    }

    pub(crate) fn last_delivery(&self) -> Time {
        Time::from_nanos(self.last_delivery_nanos.load(Ordering::Relaxed))
    }

    /// Records the times from the sending of a message until now.
    fn record_latency(&self, SendTimes { scheduled, started }: SendTimes) {
        let now = self.clock.now();
        self.last_delivery_nanos
            .fetch_max(now.as_nanos(), Ordering::Relaxed);
        self.delivery.record(now.since(started));

        // Only in an open loop does a message have a due time. Otherwise that is zero.
        if scheduled > Time::ZERO {
            self.end_to_end.record(now.since(scheduled));
        }
    }
}
