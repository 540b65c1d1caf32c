//! The state of a queue: all notices in progress, and the rules by which they change.
//!
//! It does no I/O: its callers say what happened, and when. The queue in memory keeps it behind a lock.
//! Queues that outlive their process also store its changes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
};

use clock::Time;
use hashbrown::HashMap;

use super::{
    moment::Plan,
    notice::{Channel, Channels, Notice, Priority},
    priority_queue::{PriorityQueue, QueuedMessage},
    provider::Letter,
    queue::{Counts, Recurring, Settings, State, Status},
};

mod changes;
mod dead_letters;
mod endings;
mod entry;
mod plans;
mod timers;

pub(super) use changes::Change;
use dead_letters::DeadEntry;
pub(super) use entry::{Delivery, Entry};
use plans::DigestKey;
use timers::{Due, Timers};

/// The tasks to wake after a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Wakeups {
    /// Channels whose lanes were empty, and have work for general workers.
    pub(super) general: Channels,
    /// Channels without a CRITICAL message until now, which have work for reserved workers.
    pub(super) reserved: Channels,
    /// A timer ends before all others.
    pub(super) alarm: bool,
    /// There is room for callers that wait for it.
    pub(super) room: bool,
}

#[derive(Debug)]
pub(super) struct DeliveryQueue {
    pub(super) settings: Settings,
    entries: Vec<Entry>,
    free: Vec<u32>,
    places: HashMap<u64, u32>,
    lanes: [PriorityQueue; 3],
    timers: Timers,
    dead: BTreeMap<(u64, Channel), DeadEntry>,
    over: VecDeque<Status>,
    /// The recurring notices.
    recurring: BTreeSet<u64>,
    /// When the digests end that are being collected. It may have some that are over.
    digests: HashMap<DigestKey, Time>,
    /// Notices that were sent as a part of a digest, and the notice that has their text.
    collected: HashMap<u64, u64>,
    counts: Counts,
    wakeups: Wakeups,
    /// Dead letters that were dropped to make room for others, with their attempts.
    lost: Vec<(u64, Channel, u8)>,
    wants_room: bool,
    journal: Option<Vec<Change>>,
    next_id: u64,
    next_tag: u32,
}

impl DeliveryQueue {
    /// Ids begin with `first`; with `journaled`, changes are kept for [`changes`](Self::changes).
    pub(super) fn new(settings: Settings, first: u64, journaled: bool) -> Self {
        Self {
            settings,
            entries: Vec::new(),
            free: Vec::new(),
            places: HashMap::new(),
            lanes: Default::default(),
            timers: Timers::default(),
            dead: BTreeMap::new(),
            over: VecDeque::new(),
            recurring: BTreeSet::new(),
            digests: HashMap::new(),
            collected: HashMap::new(),
            counts: Counts::default(),
            wakeups: Wakeups::default(),
            lost: Vec::new(),
            wants_room: false,
            journal: journaled.then(Vec::new),
            next_id: first,
            next_tag: 0,
        }
    }

    pub(super) const fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns the tasks to wake for the changes since the last call.
    pub(super) fn wakeups(&mut self) -> Wakeups {
        self.wakeups.alarm = self.timers.is_early();
        mem::take(&mut self.wakeups)
    }

    /// Whether `more` notices fit.
    pub(super) const fn has_room(&self, more: usize) -> bool {
        self.counts.open + more as u64 <= self.settings.capacity as u64
    }

    /// Whether a caller that was refused may try again. If not, `Wakeups::room` tells when it may.
    pub(super) fn is_roomy(&mut self) -> bool {
        let roomy = self.counts.open <= self.settings.capacity as u64 / 4 * 3;
        self.wants_room = !roomy;
        roomy
    }

    pub(super) fn reserve_ids(&mut self, count: usize) -> u64 {
        self.next_id += count as u64;
        self.next_id - count as u64
    }

    /// Takes in a notice, new or read back after a restart. A message that a worker had before the restart
    /// may have arrived.
    pub(super) fn admit(&mut self, now: Time, mut entry: Entry) {
        entry.tag = self.next_tag;
        self.next_tag = self.next_tag.wrapping_add(1);
        let id = entry.id;
        let at = entry.at;
        let deliveries = entry.deliveries;

        let version = entry.version;
        if version == 0 {
            self.counts.accepted += 1;
        }

        let slot = if let Some(slot) = self.free.pop() {
            self.entries[slot as usize] = entry;
            slot
        } else {
            self.entries.push(entry);
            (self.entries.len() - 1) as u32
        };

        self.places.insert(id, slot);
        self.counts.open += 1;

        let is_planned = self.plan(slot, now);
        if at > now || (is_planned && at > Time::ZERO) {
            self.timers.add(Due {
                at,
                slot,
                channel: None,
            });
        } else if at > Time::ZERO {
            self.start(now, at, slot);
        }

        for channel in Channel::ALL {
            match deliveries[channel as usize].state {
                State::Sending => {
                    self.entries[slot as usize].deliveries[channel as usize].doubt = true;
                    self.enqueue(now, slot, channel);
                }
                State::Queued => self.enqueue(now, slot, channel),
                State::Waiting => {
                    self.counts.waiting[channel as usize] += 1;
                    self.timers.add(Due {
                        at: deliveries[channel as usize].due,
                        slot,
                        channel: Some(channel),
                    });
                }
                _ => {}
            }
        }

        self.finish(slot);
    }

    /// Takes in the status of a notice that had ended before a restart.
    #[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(super) fn admit_ended(&mut self, id: u64, deliveries: [Delivery; 3]) {
        let status = entry::status(id, &deliveries);
        if let Some(digest) = plans::digest_of(&deliveries) {
            self.collected.insert(id, digest);
        }
        self.remember(status);
    }

    /// Takes up to `most` messages for a worker; returns whether there are more for others.
    pub(super) fn take(
        &mut self,
        now: Time,
        channel: Channel,
        reserved: bool,
        most: usize,
        letters: &mut Vec<Letter>,
    ) -> bool {
        let place = channel as usize;
        let Self { entries, counts, .. } = self;
        let queued = &mut counts.queued[place];

        let waiting = if reserved {
            queued[0]
        } else {
            queued.iter().sum::<u64>()
        };

        letters.reserve(most.min(waiting as usize));

        let taken = self.lanes[place].take(now, self.settings.aging, reserved, most, |ticket| {
            let entry = &mut entries[ticket.slot as usize];
            let delivery = &mut entry.deliveries[place];

            // The notice was cancelled, and its slot may have another one.
            if entry.tag != ticket.tag || delivery.state != State::Queued {
                return false;
            }

            delivery.state = State::Sending;
            queued[entry.priority as usize] -= 1;

            letters.push(Letter {
                id: entry.id,
                channel,
                to: entry.to,
                tenant: entry.tenant,
                category: entry.category,
                priority: entry.priority,
                attempt: delivery.attempts + 1,
                round: delivery.round,
                repeat: delivery.doubt,
                queued: ticket.since,
                expires: entry.expires,
                content: entry.content.clone(),
                handle: u64::from(entry.tag) << 32 | u64::from(ticket.slot),
            });

            true
        });

        counts.sending[place] += taken as u64;

        if self.journal.is_some() {
            for letter in &letters[letters.len() - taken..] {
                self.note(letter.handle as u32);
            }
        }

        waiting > taken as u64
    }

    /// Replaces a notice that no channel has begun to send, and returns the new one.
    pub(super) fn replace(&mut self, now: Time, id: u64, notice: &Notice) -> Option<Entry> {
        let slot = self.places.get(&id).copied()?;
        let entry = &self.entries[slot as usize];
        let untouched = entry.deliveries.iter().all(|delivery| {
            matches!(delivery.state, State::Unasked | State::Held | State::Queued)
                && delivery.attempts == 0
                && !delivery.doubt
        });

        if !untouched {
            return None;
        }

        let version = entry.version + 1;
        self.stop(slot, State::Unasked);
        self.places.remove(&id);
        self.free.push(slot);
        self.counts.open -= 1;
        self.recurring.remove(&id);

        let new = Entry {
            version,
            ..self.prepare(now, id, notice)
        };
        self.admit(now, new.clone());
        Some(new)
    }

    pub(super) fn status(&self, id: u64) -> Option<Status> {
        let of = |id| match self.places.get(&id) {
            Some(slot) => Some(self.entries[*slot as usize].status()),
            None => self.over.iter().rev().find(|status| status.id == id).copied(),
        };
        let digest = self.collected.get(&id).and_then(|digest| of(*digest));
        digest.map(|status| Status { id, ..status }).or_else(|| of(id))
    }

    /// The recurring notices, the oldest first.
    pub(super) fn recurring(&self, most: usize) -> Vec<Recurring> {
        let recurring = self.recurring.iter().take(most);
        let notice = |id: &u64| {
            let entry = &self.entries[*self.places.get(id)? as usize];
            let Some(Plan::Recurring(recurrence, zone)) = entry.plan.as_deref().copied() else {
                return None;
            };

            let content = entry.content.clone();
            Some(Recurring {
                id: *id,
                to: entry.to,
                next: entry.at,
                recurrence,
                zone,
                content,
            })
        };

        recurring.filter_map(notice).collect()
    }

    /// Moves up to `most` due messages into their lanes; returns when the next one is due, which may be now.
    pub(super) fn advance(&mut self, now: Time, most: usize) -> Option<Time> {
        for _ in 0..most {
            let Due { at, slot, channel } = match self.timers.next(now) {
                Ok(due) => due,
                Err(next) => return next,
            };

            if let Some(channel) = channel {
                self.counts.waiting[channel as usize] -= 1;
                self.enqueue(at, slot, channel);
            } else {
                self.start(now, at, slot);
            }
        }

        Some(now)
    }

    /// Starts a notice that has been due since `since`, or tries its next channel.
    fn start(&mut self, now: Time, since: Time, slot: u32) {
        match self.entries[slot as usize].plan.as_deref().copied() {
            Some(Plan::Recurring(recurrence, zone)) => {
                return self.repeat(now, since, slot, recurrence, zone);
            }
            Some(Plan::Digest(_)) => self.collect(now, since, slot),
            None => {}
        }

        let entry = &mut self.entries[slot as usize];
        entry.at = Time::ZERO;
        let held = entry.having(State::Held);
        let route = entry.route;

        let mut turns = route.order().filter(|channel| held.contains(*channel));
        let Some(patience) = route.patience() else {
            turns.for_each(|channel| self.enqueue(since, slot, channel));
            return;
        };

        if let Some(channel) = turns.next() {
            self.enqueue(since, slot, channel);
        }

        if turns.next().is_some() {
            let at = now + patience;
            self.entries[slot as usize].at = at;

            self.timers.add(Due {
                at,
                slot,
                channel: None,
            });
        }
    }

    fn enqueue(&mut self, since: Time, slot: u32, channel: Channel) {
        let entry = &mut self.entries[slot as usize];
        entry.deliveries[channel as usize].state = State::Queued;

        let queued = &mut self.counts.queued[channel as usize];
        if queued.iter().all(|count| *count == 0) {
            self.wakeups.general = self.wakeups.general.with(channel);
        }

        if entry.priority == Priority::Critical && queued[0] == 0 {
            self.wakeups.reserved = self.wakeups.reserved.with(channel);
        }

        queued[entry.priority as usize] += 1;

        let ticket = QueuedMessage {
            slot,
            tag: entry.tag,
            since,
        };
        self.lanes[channel as usize].push(entry.priority, entry.tenant, ticket);
    }
}
