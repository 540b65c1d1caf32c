//! How messages and notifications end: by the verdict of a worker, or by a cancellation.
//!
//! A *message* is a notification on one channel, and a `Delivery` is its state. A *dead letter* is a message
//! that was given up, and that an operator can send again.
//!
//! A notification is *open* while one of its messages is in progress, and *finished* after that. It is
//! *retired* from its slot of the queue when it has no dead letter either. Only its status is remembered
//! then.
//!
//! A message that waits is `Held` (not due yet, or another channel is tried first), `Queued` (due, and
//! waiting for a worker) or `Waiting` (for its next attempt). The `journal_` methods record changes for a
//! durable queue to store.

use clock::Time;

use super::{Change, Delivery, DeliveryQueue, Handle, Timer, plans};
use crate::{
    notification::{Channel, Channels},
    queue::{DropReason, ProviderKind, Settled, State, Status, Verdict},
};

impl DeliveryQueue {
    /// Applies the verdicts of a worker: what has become of each message of its batch.
    pub(crate) fn settle(&mut self, now: Time, batch: Vec<Settled>, provider: ProviderKind) {
        for Settled {
            handle,
            channel,
            verdict,
        } in batch
        {
            let handle = Handle::from_bits(handle);
            // A verdict on a message that is no longer being sent is ignored.
            if self.is_with_worker(handle, channel) {
                self.counts.sending[channel as usize] -= 1;
                self.waiting_with_worker.remove(&(handle.slot, channel));
                self.apply_verdict(now, handle.slot, channel, verdict, provider);
                self.continue_route(now, handle.slot, channel);
            }
        }
    }

    /// Whether `handle` still names the entry in its slot, and that entry is being sent on `channel`.
    pub(super) fn is_with_worker(&self, handle: Handle, channel: Channel) -> bool {
        self.entries.get(handle.slot as usize).is_some_and(|entry| {
            entry.generation == handle.generation
                && entry.deliveries[channel as usize].state == State::Sending
        })
    }

    #[inline]
    fn apply_verdict(
        &mut self,
        now: Time,
        slot: u32,
        channel: Channel,
        verdict: Verdict,
        provider: ProviderKind,
    ) {
        let index = channel as usize;
        let entry = &mut self.entries[slot as usize];
        let delivery = &mut entry.deliveries[index];

        match verdict {
            Verdict::Sent => {
                delivery.count_attempt();
                delivery.state = State::Sent;
                delivery.was_recorded = Some(provider == ProviderKind::Recording);
                self.counts.sent[index] += 1;
                self.sent_at[index] = now;
                // An earlier attempt may have arrived too, so the recipient may have the message twice.
                self.counts.repeated[index] += u64::from(delivery.may_have_arrived);
            }
            Verdict::Retry {
                at,
                failed,
                doubt: may_have_arrived,
            } => {
                if failed {
                    delivery.count_attempt();
                    self.counts.failed[index] += 1;
                }
                delivery.may_have_arrived |= may_have_arrived;
                self.retry_later(at, slot, channel);
            }
            Verdict::Dead(reason) => {
                delivery.count_attempt();
                delivery.state = State::Dead;
                self.counts.failed[index] += 1;

                let id = entry.id;
                self.add_dead_letter(id, channel, now, reason);
            }
            Verdict::Dropped(reason) => {
                delivery.state = match reason {
                    DropReason::OptedOut => State::OptedOut,
                    DropReason::Unreachable => State::Unreachable,
                    DropReason::Expired => State::Expired,
                };
                self.counts.dropped[index][reason as usize] += 1;
            }
        }
    }

    /// Lets a message wait until `at`, unless it is no longer wanted.
    fn retry_later(&mut self, at: Time, slot: u32, channel: Channel) {
        let entry = &mut self.entries[slot as usize];

        // An occurrence is one copy of a recurring notification. If the next one is due by `at`, an untried
        // one is dropped. Otherwise all occurrences within quiet hours would leave together at their end.
        let is_superseded = entry.is_superseded(channel, at);

        let delivery = &mut entry.deliveries[channel as usize];
        if entry.is_stopped {
            delivery.state = State::Cancelled;
            self.counts.stopped[channel as usize] += 1;
        } else if is_superseded {
            *delivery = Delivery::new(State::Unneeded);
            self.counts.stopped[channel as usize] += 1;
        } else {
            delivery.state = State::Waiting;
            delivery.retry_at = at;
            self.counts.waiting[channel as usize] += 1;
            self.timers.add(Timer::retry(at, slot, channel));
        }
    }

    /// Continues a notification after its message on `channel` was settled. On a route with fallbacks, a
    /// success stops the other channels, and a final failure starts the next one.
    fn continue_route(&mut self, now: Time, slot: u32, channel: Channel) {
        let entry = &self.entries[slot as usize];
        let state = entry.deliveries[channel as usize].state;

        let has_fallbacks = entry.route.fallback_after().is_some();
        let has_ended = !state.is_open();

        if has_fallbacks && has_ended {
            if state == State::Sent {
                self.stop(slot, State::Unneeded);
            } else if entry.has_message_in(State::Held) {
                // The next channel starts now, instead of at its timer.
                self.timers.remove(Timer::start(entry.starts_at, slot));
                self.start(now, now, slot);
            }
        }

        self.journal_progress(slot);
        self.finish_if_done(slot);
    }

    /// Cancels a notification, and returns the channels on which it was still waiting.
    pub(crate) fn cancel(&mut self, id: u64) -> Channels {
        let Some(&slot) = self.slots.get(&id) else {
            return Channels::NONE;
        };

        // A finished notification keeps its slot while it has dead letters.
        if !self.entries[slot as usize].is_open() {
            return Channels::NONE;
        }

        let stopped = self.stop(slot, State::Cancelled);
        self.journal_progress(slot);
        self.finish_if_done(slot);
        stopped
    }

    /// Puts all messages that wait into `final_state`, and returns their channels. Messages that are being sent
    /// are not tried again.
    pub(super) fn stop(&mut self, slot: u32, final_state: State) -> Channels {
        let entry = &mut self.entries[slot as usize];
        entry.is_stopped = true;

        // `starts_at` is zero unless a timer is set for the start, or for the next channel of the route.
        if entry.starts_at > Time::ZERO {
            self.timers.remove(Timer::start(entry.starts_at, slot));
            entry.starts_at = Time::ZERO;
        }

        let mut stopped = Channels::NONE;
        for channel in Channel::ALL {
            let index = channel as usize;
            let delivery = &mut entry.deliveries[index];
            match delivery.state {
                // A held message is in no counter, and its timer was removed above.
                State::Held => {}
                State::Queued => self.counts.queued[index][entry.priority as usize] -= 1,
                State::Waiting => {
                    self.counts.waiting[index] -= 1;
                    self.timers.remove(Timer::retry(delivery.retry_at, slot, channel));
                }
                State::Sending if self.waiting_with_worker.remove(&(slot, channel)) => {
                    self.counts.sending[index] -= 1;
                }
                // The message is being sent, has ended, or was never requested.
                _ => continue,
            }

            delivery.state = final_state;
            stopped = stopped.with(channel);

            // The messages of a notification that is replaced become `Unasked`, and do not count.
            if final_state != State::Unasked {
                self.counts.stopped[index] += 1;
            }
        }

        stopped
    }

    /// Finishes a notification if none of its messages is in progress.
    pub(super) fn finish_if_done(&mut self, slot: u32) {
        let entry = &self.entries[slot as usize];
        if entry.is_open() {
            return;
        }

        self.counts.open -= 1;
        self.content_bytes -= entry.content_bytes();
        self.resent.remove(entry);

        if !entry.has_message_in(State::Dead) {
            self.retire(slot);
        }
        self.wake_refused_callers();
    }

    /// Frees the slot of a finished notification, and remembers its status if the settings ask for that.
    pub(super) fn retire(&mut self, slot: u32) {
        let entry = &self.entries[slot as usize];
        let id = entry.id;

        if self.settings.remembered == 0 {
            self.journal_change(|| Change::Removed { id });
        } else {
            let progress = entry.progress();
            self.journal_change(|| Change::Completed { id, progress });
            self.remember(Status::new(id, &progress.deliveries));
        }

        self.release_slot(slot);
    }

    /// Remembers a notification that had ended before a restart.
    pub(crate) fn restore_ended(&mut self, id: u64, deliveries: &[Delivery; 3]) {
        // A notification that was merged into a digest has the id of that digest in its deliveries.
        if let Some(digest) = plans::merged_into(deliveries) {
            self.merged_into.insert(id, digest);
        }
        self.remember(Status::new(id, deliveries));
    }

    /// Adds a status to the history, and forgets the oldest ones beyond the limit.
    fn remember(&mut self, status: Status) {
        self.history.push_back(status);

        while self.history.len() > self.settings.remembered
            && let Some(oldest) = self.history.pop_front()
        {
            let id = oldest.id;
            self.merged_into.remove(&id);
            self.journal_change(|| Change::Forgotten { id });
        }
    }
}
