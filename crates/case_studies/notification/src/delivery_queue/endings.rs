//! Ends attempts and notices.

use clock::Time;

use super::{Change, DeliveryQueue, Due, Entry, dead_letters::DeadEntry};
use crate::{
    notice::{Channel, Channels},
    queue::{Settled, State, Status, Unsent, Verdict},
};

impl DeliveryQueue {
    pub(crate) fn settle(&mut self, now: Time, settled: Vec<Settled>) {
        for Settled {
            handle,
            channel,
            verdict,
        } in settled
        {
            let slot = handle as u32;
            let tag = (handle >> 32) as u32;
            let place = channel as usize;

            let Some(entry) = self.entries.get_mut(slot as usize) else {
                continue;
            };

            let delivery = &mut entry.deliveries[place];
            if entry.tag != tag || delivery.state != State::Sending {
                continue;
            }

            self.counts.sending[place] -= 1;

            let state = match verdict {
                Verdict::Sent => {
                    delivery.count_attempt();
                    self.counts.sent[place] += 1;
                    self.counts.repeated[place] += u64::from(delivery.doubt);
                    State::Sent
                }
                Verdict::Again { at, failed, doubt } => {
                    if failed {
                        delivery.count_attempt();
                    }

                    delivery.doubt |= doubt;
                    self.counts.failed[place] += u64::from(failed);

                    if entry.stopped {
                        self.counts.stopped[place] += 1;
                        State::Cancelled
                    } else {
                        delivery.due = at;
                        self.counts.waiting[place] += 1;

                        self.timers.add(Due {
                            at,
                            slot,
                            channel: Some(channel),
                        });

                        State::Waiting
                    }
                }
                Verdict::Dead(why) => {
                    delivery.count_attempt();
                    self.counts.failed[place] += 1;
                    delivery.state = State::Dead;

                    let id = entry.id;
                    self.record(|| Change::Died {
                        id,
                        channel,
                        at: now,
                        why: why.clone(),
                    });

                    self.add_dead_letter(id, channel, DeadEntry { at: now, why });
                    // The letter was dropped at once if the queue keeps no dead letters.
                    self.entries[slot as usize].deliveries[place].state
                }
                Verdict::Dropped(reason) => {
                    self.counts.dropped[place][reason as usize] += 1;
                    match reason {
                        Unsent::OptedOut => State::OptedOut,
                        Unsent::Unreachable => State::Unreachable,
                        Unsent::Expired => State::Expired,
                    }
                }
            };

            self.entries[slot as usize].deliveries[place].state = state;
            self.follow(now, slot, place);
        }
    }

    /// Continues the route of a notice after one of its channels was settled.
    fn follow(&mut self, now: Time, slot: u32, place: usize) {
        let entry = &self.entries[slot as usize];
        let state = entry.deliveries[place].state;
        if entry.route.patience().is_some() && !state.is_open() {
            if state == State::Sent {
                self.stop(slot, State::Unneeded);
            } else if !entry.having(State::Held).is_empty() {
                self.timers.remove(Due {
                    at: entry.at,
                    slot,
                    channel: None,
                });
                self.start(now, now, slot);
            }
        }

        self.note(slot);
        self.finish(slot);
    }

    pub(crate) fn cancel(&mut self, id: u64) -> Channels {
        let Some(slot) = self.places.get(&id).copied() else {
            return Channels::NONE;
        };

        // A notice may be here for its dead letters alone, which are not in progress.
        if !self.entries[slot as usize].is_open() {
            return Channels::NONE;
        }

        let stopped = self.stop(slot, State::Cancelled);
        self.note(slot);
        self.finish(slot);
        stopped
    }

    /// Ends the notice on channels on which no worker has it, and prevents another attempt on the others.
    pub(super) fn stop(&mut self, slot: u32, end: State) -> Channels {
        let entry = &mut self.entries[slot as usize];
        let mut stopped = Channels::NONE;
        for channel in Channel::ALL {
            let place = channel as usize;
            let delivery = &mut entry.deliveries[place];
            match delivery.state {
                State::Held => {}
                State::Queued => self.counts.queued[place][entry.priority as usize] -= 1,
                State::Waiting => {
                    self.counts.waiting[place] -= 1;
                    self.timers.remove(Due {
                        at: delivery.due,
                        slot,
                        channel: Some(channel),
                    });
                }
                _ => continue,
            }

            delivery.state = end;
            stopped = stopped.with(channel);
            self.counts.stopped[place] += u64::from(end != State::Unasked);
        }

        entry.stopped = true;

        if entry.at > Time::ZERO {
            self.timers.remove(Due {
                at: entry.at,
                slot,
                channel: None,
            });
            entry.at = Time::ZERO;
        }

        stopped
    }

    /// Releases a notice once nothing is left to do for it.
    pub(super) fn finish(&mut self, slot: u32) {
        let entry = &self.entries[slot as usize];
        if entry.is_open() {
            return;
        }

        self.counts.open -= 1;
        if self.wants_room && self.counts.open <= self.settings.capacity as u64 / 4 * 3 {
            self.wants_room = false;
            self.wakeups.room = true;
        }

        // A dead letter can be sent again, so its notice stays.
        if entry.having(State::Dead).is_empty() {
            self.forget(slot);
        }
    }

    pub(super) fn forget(&mut self, slot: u32) {
        let entry = &mut self.entries[slot as usize];
        entry.content = None;
        let status = entry.status();
        entry.plan = None;

        let Entry {
            id,
            version,
            at,
            expires,
            deliveries,
            ..
        } = *entry;

        self.places.remove(&id);
        self.recurring.remove(&id);
        self.free.push(slot);

        let is_remembered = self.settings.remembered > 0;
        self.record(|| match is_remembered {
            true => Change::Completed {
                id,
                version,
                at,
                expires,
                deliveries,
            },
            false => Change::Removed { id },
        });

        if is_remembered {
            self.remember(status);
        }
    }

    pub(super) fn remember(&mut self, status: Status) {
        self.over.push_back(status);

        while self.over.len() > self.settings.remembered {
            let Some(Status { id, .. }) = self.over.pop_front() else {
                return;
            };
            self.collected.remove(&id);
            self.record(|| Change::Forgotten { id });
        }
    }
}
