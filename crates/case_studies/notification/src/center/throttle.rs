//! Lets a worker take a message only when the guards of its channel are about to admit it.
//!
//! The throttle only asks the guards for an estimate, so it holds no permits. The guards still decide right before
//! each attempt, which keeps their limits even if the estimate was wrong or the queue was slow.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::dispatcher::{Dispatcher, GuardedProvider};
use crate::{
    notification::{Channel, RecipientId},
    queue::Throttle,
};

/// Bounds how early a message is taken, and so how many may get ahead of a more urgent one.
const MAX_HEAD_START: Duration = Duration::from_millis(200);

/// What the throttles of a channel's workers share.
#[derive(Debug, Default)]
pub(super) struct ChannelThrottle {
    /// The messages that were taken, but not admitted yet. The next permits are theirs.
    pending: AtomicUsize,
    /// How long the queue last took to store a batch. Taking messages that much early keeps up the full rate.
    head_start: Mutex<Duration>,
}

/// The throttle for one batch of a worker.
pub(super) struct BatchThrottle<'a> {
    dispatcher: &'a Dispatcher,
    channel: Channel,
    /// This batch's part of [`ChannelThrottle::pending`].
    pending: AtomicUsize,
    taken_at: Mutex<Option<Instant>>,
}

impl<'a> BatchThrottle<'a> {
    pub(super) fn new(dispatcher: &'a Dispatcher, channel: Channel) -> Self {
        Self {
            dispatcher,
            channel,
            pending: AtomicUsize::new(0),
            taken_at: Mutex::new(None),
        }
    }

    /// Notes that the queue has stored the batch, and has given it to the worker.
    pub(super) fn on_stored(&mut self) {
        if let Some(taken_at) = *self.taken_at.get_mut() {
            *self.shared().head_start.lock() = taken_at.elapsed().min(MAX_HEAD_START);
        }
    }

    /// Notes that a message of the batch has its permit.
    #[inline]
    pub(super) fn on_admitted(&self) {
        if self.pending.load(Ordering::Relaxed) > 0 {
            self.pending.fetch_sub(1, Ordering::Relaxed);
            self.shared().pending.fetch_sub(1, Ordering::Release);
        }
    }

    fn shared(&self) -> &ChannelThrottle {
        &self.dispatcher.throttles[self.channel as usize]
    }

    /// How long it takes until any provider admits `count` messages.
    fn ask_guards(&self, count: u32) -> Duration {
        let providers = self.dispatcher.providers[self.channel as usize].iter();
        let delays = providers
            .map(|GuardedProvider { guards, .. }| guards.iter().map(|guard| guard.delay(count)).max());
        let delay = delays.min().flatten().unwrap_or_default();

        if !delay.is_zero() {
            self.dispatcher
                .note_if_down(self.channel, self.dispatcher.clock.now());
        }
        delay
    }
}

impl Throttle for BatchThrottle<'_> {
    fn delay(&self, count: usize) -> Duration {
        let pending = self.shared().pending.load(Ordering::Acquire);
        let count = u32::try_from(pending.saturating_add(count)).unwrap_or(u32::MAX);

        // A guard that panics must not end the worker.
        let delay = catch_unwind(AssertUnwindSafe(|| self.ask_guards(count))).unwrap_or_default();
        delay.saturating_sub(*self.shared().head_start.lock())
    }

    fn is_probing(&self) -> bool {
        let mut providers = self.dispatcher.providers[self.channel as usize].iter();
        let is_down =
            |provider: &GuardedProvider| provider.guards.iter().any(|guard| guard.is_provider_down());
        catch_unwind(AssertUnwindSafe(|| providers.all(is_down))).unwrap_or_default()
    }

    fn on_taken(&self, count: usize) {
        self.pending.fetch_add(count, Ordering::Relaxed);
        self.shared().pending.fetch_add(count, Ordering::Release);
        *self.taken_at.lock() = Some(Instant::now());
    }

    fn is_unwanted(&self, to: RecipientId, category: u8) -> bool {
        let reason = self.dispatcher.recipients.drop_reason(to, category, self.channel);

        // A recipient without an address must not wait for the end of an outage to get the next channel.
        let has_address = AssertUnwindSafe(|| self.dispatcher.has_address(to, self.channel));
        reason.is_some() || (self.is_probing() && !catch_unwind(has_address).unwrap_or(true))
    }
}

impl Drop for BatchThrottle<'_> {
    fn drop(&mut self) {
        let unused = *self.pending.get_mut();
        self.shared().pending.fetch_sub(unused, Ordering::Release);
    }
}
