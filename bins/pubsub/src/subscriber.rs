//! Reads a subscription, and records its events in a [`DeliveryCheck`].

use std::{sync::Arc, time::Duration};

use bench::Stage;
use clock::Time;
use parking_lot::Mutex;
use pubsub::{Event, Subscription};
use tokio::sync::watch;

use crate::delivery_check::{DeliveryCheck, Published};

/// A subscription that is read.
pub(crate) struct Subscriber {
    pub(crate) subscription: Subscription,
    pub(crate) check: Arc<Mutex<DeliveryCheck>>,
    /// How long nothing is read after the first message.
    pub(crate) stall: Option<Duration>,
    /// For `--lose-message`: counts down to the message that is discarded without being recorded.
    pub(crate) lose: Option<usize>,
}

/// The state that all subscribers share.
pub(crate) struct ReaderState {
    pub(crate) published: Published,
    /// The time from the call that publishes a message until it is read.
    pub(crate) delivery: Stage,
    /// The time from when publishing was due until the message is read.
    pub(crate) end_to_end: Stage,
    /// Whether all publishers have ended.
    pub(crate) is_over: watch::Sender<bool>,
}

/// The maximum number of events that are recorded before other tasks have their turn.
const MAX_EVENTS_PER_TURN: usize = 128;

impl Subscriber {
    pub(crate) async fn run(mut self, reading: Arc<ReaderState>) {
        while let Some(event) = self.subscription.next().await {
            if self.record(event, &reading) {
                // A subscription that always has another event never suspends this task, so yield here.
                tokio::task::yield_now().await;
            }

            if let Some(stall) = self.stall.take() {
                let mut is_over = reading.is_over.subscribe();
                // The pause must not last longer than the run.
                let _ = tokio::time::timeout(stall, is_over.wait_for(|is_over| *is_over)).await;
            }
        }
    }

    /// Records an event, and those that are ready after it. Returns `false` if no more are ready, and `true`
    /// if it stopped for the end of its turn or for the stall.
    fn record(&mut self, mut event: Event, reading: &ReaderState) -> bool {
        let check = Arc::clone(&self.check);
        let mut check = check.lock();
        for remaining in (0..MAX_EVENTS_PER_TURN).rev() {
            if !self.loses(&event) {
                let is_over = matches!(event, Event::Closed) && *reading.is_over.borrow();
                if let Some((due, began)) = check.record(&event, &reading.published, is_over) {
                    reading.delivery.end(Some(began));
                    // A due time of zero means that the run has no schedule.
                    reading.end_to_end.end((due > Time::ZERO).then_some(due));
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

    /// Counts down `lose` for a message, and returns whether this is the one to discard.
    fn loses(&mut self, event: &Event) -> bool {
        let Some(remaining) = self.lose.as_mut().filter(|_| matches!(event, Event::Message(_))) else {
            return false;
        };

        *remaining -= 1;
        let loses = *remaining == 0;
        if loses {
            self.lose = None;
        }

        loses
    }
}
