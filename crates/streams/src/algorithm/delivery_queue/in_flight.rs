//! Entries that are being handled.

use std::{sync::Arc, time::Duration};

use clock::Time;

use super::QueuedEntry;
use crate::{Delivery, Place, delivery::Ticket};

/// Entries that are being handled.
///
/// Entries that were taken together form a batch. A handler works on them one after the other, in any order,
/// so the time limit belongs to the batch and restarts with each answer.
#[derive(Default)]
pub(super) struct InFlight {
    slots: Vec<Slot>,
    free: Vec<u32>,
    batches: Vec<TakenBatch>,
    free_batches: Vec<u32>,
    /// Number of batches so far.
    batch_number: u64,
    /// Number of entries of each partition.
    counts: Vec<usize>,
    answers: u64,
}

#[derive(Default)]
struct Slot {
    /// How often the slot was used. A [`Ticket`] of an earlier use is not valid any more.
    generation: u32,
    held: Option<InFlightEntry>,
}

struct InFlightEntry {
    item: QueuedEntry,
    batch: u32,
    /// Its position in the batch.
    rank: u32,
}

struct TakenBatch {
    number: u64,
    /// Entries that are not answered yet.
    open: u32,
    /// Entries that were taken.
    taken: u32,
    /// When the time limit of the current entry started.
    since: Time,
    handling: Duration,
    /// Whether the time limit has to restart, because an entry was answered since then, or the batch waits
    /// for earlier batches.
    must_restart: bool,
    /// Each delivery holds a clone. When none is left, no answer can come any more.
    handler: Arc<()>,
}

/// An entry whose time limit is exceeded.
pub(super) struct TimedOut {
    pub(super) ticket: Ticket,
    /// It was being handled. Otherwise it was dropped unanswered with others of its batch.
    pub(super) is_handled: bool,
}

impl InFlight {
    /// Starts a batch, each of whose entries may be handled for `handling`.
    pub(super) fn begin(&mut self, now: Time, handling: Duration) -> u32 {
        self.begin_for(now, handling, Arc::default())
    }

    fn begin_for(&mut self, now: Time, handling: Duration, handler: Arc<()>) -> u32 {
        self.batch_number += 1;
        let number = self.batch_number;

        let batch = TakenBatch {
            number,
            open: 0,
            taken: 0,
            since: now,
            handling,
            must_restart: false,
            handler,
        };

        match self.free_batches.pop() {
            Some(free) => {
                self.batches[free as usize] = batch;
                free
            }
            None => {
                self.batches.push(batch);
                self.batches.len() as u32 - 1
            }
        }
    }

    /// Releases a batch if no entry was taken.
    pub(super) fn end_empty(&mut self, batch: u32) {
        if self.batches[batch as usize].taken == 0 {
            self.free_batches.push(batch);
        }
    }

    /// Delivers an entry as part of a batch.
    pub(super) fn take(&mut self, item: QueuedEntry, batch: u32) -> Delivery {
        let number = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() as u32 - 1
        });

        let partition = item.place.partition as usize;
        if partition >= self.counts.len() {
            self.counts.resize(partition + 1, 0);
        }

        self.counts[partition] += 1;
        let slot = &mut self.slots[number as usize];
        slot.generation = slot.generation.wrapping_add(1);

        let state = &mut self.batches[batch as usize];
        let delivery = Delivery {
            record: item.record.clone(),
            place: item.place,
            attempt: item.attempts.next_number(),
            ticket: Ticket {
                slot: number,
                generation: slot.generation,
            },
            _handler: Arc::clone(&state.handler),
        };

        slot.held = Some(InFlightEntry {
            item,
            batch,
            rank: state.taken,
        });

        state.open += 1;
        state.taken += 1;
        delivery
    }

    /// When the time limit of an entry started; `None` if it is not held any more.
    pub(super) fn since(&mut self, ticket: Ticket) -> Option<Time> {
        let batch = self.held(ticket)?.batch;
        Some(self.batches[batch as usize].since)
    }

    /// Takes back an entry; `None` if it is not held any more.
    pub(super) fn give(&mut self, ticket: Ticket) -> Option<QueuedEntry> {
        let slot = self
            .slots
            .get_mut(ticket.slot as usize)
            .filter(|slot| slot.generation == ticket.generation)?;
        let InFlightEntry { item, batch, .. } = slot.held.take()?;

        self.free.push(ticket.slot);
        self.counts[item.place.partition as usize] -= 1;
        self.answers += 1;
        self.leave(batch);
        Some(item)
    }

    /// Notes that an entry of the batch is answered.
    fn leave(&mut self, batch: u32) {
        let state = &mut self.batches[batch as usize];
        state.open -= 1;
        state.must_restart = true;
        if state.open == 0 {
            self.free_batches.push(batch);
        }
    }

    /// Restarts the time limit of the batch that this entry belongs to.
    pub(super) fn extend(&mut self, ticket: Ticket, now: Time) -> bool {
        let Some(batch) = self.held(ticket).map(|held| held.batch) else {
            return false;
        };

        let state = &mut self.batches[batch as usize];
        state.since = now;
        state.must_restart = false;
        true
    }

    /// Starts the time limit of entries that were only waiting, `handling` for each.
    pub(super) fn pass_on(&mut self, tickets: &[Ticket], now: Time, handling: Duration) {
        let mut new = None;
        for ticket in tickets {
            let Some(old) = self.held(*ticket).map(|held| held.batch) else {
                continue;
            };

            let handler = Arc::clone(&self.batches[old as usize].handler);
            let batch = *new.get_or_insert_with(|| self.begin_for(now, handling, handler));
            let state = &mut self.batches[batch as usize];
            let rank = state.taken;
            state.open += 1;
            state.taken += 1;
            self.held(*ticket)
                .into_iter()
                .for_each(|held| (held.batch, held.rank) = (batch, rank));
            self.leave(old);
        }
    }

    /// The place of an entry that is held, and the number of its attempt.
    pub(super) fn attempt(&mut self, ticket: Ticket) -> Option<(Place, u32)> {
        self.held(ticket)
            .map(|held| (held.item.place, held.item.attempts.next_number()))
    }

    fn held(&mut self, ticket: Ticket) -> Option<&mut InFlightEntry> {
        let slot = self
            .slots
            .get_mut(ticket.slot as usize)
            .filter(|slot| slot.generation == ticket.generation)?;
        slot.held.as_mut()
    }

    /// Entries whose time limit is exceeded: the first one of each batch, or all if their deliveries were
    /// dropped. If batches are handled `in_order`, the time of a batch starts when the earlier ones are
    /// answered.
    pub(super) fn late(&mut self, now: Time, in_order: bool) -> Vec<TimedOut> {
        let is_timed = |batch: &TakenBatch| batch.open > 0 && batch.handling < Duration::MAX;
        let first = self
            .batches
            .iter()
            .filter(|batch| is_timed(batch))
            .map(|batch| batch.number)
            .min();

        let mut late = Vec::new();
        for (number, batch) in (0_u32..)
            .zip(&mut self.batches)
            .filter(|(_, batch)| is_timed(batch))
        {
            if in_order && Some(batch.number) != first {
                batch.must_restart = true;
            } else if batch.must_restart {
                batch.since = now;
                batch.must_restart = false;
            } else if batch.since + batch.handling <= now {
                batch.since = now;
                late.push((number, Arc::strong_count(&batch.handler) == 1));
            }
        }

        late.into_iter()
            .flat_map(|(batch, is_dropped)| self.unanswered(batch, is_dropped))
            .collect()
    }

    /// The first unanswered entry of a batch, or all.
    fn unanswered(&self, batch: u32, are_all: bool) -> Vec<TimedOut> {
        let mut found: Vec<_> = self.find(|held| held.batch == batch).collect();
        found.sort_unstable_by_key(|(held, _)| held.rank);
        found.truncate(if are_all { found.len() } else { 1 });

        let late = |(place, (_, ticket))| TimedOut {
            ticket,
            is_handled: place == 0,
        };
        found.into_iter().enumerate().map(late).collect()
    }

    /// Takes back the entries of a key that are behind `place`, in their order.
    pub(super) fn take_later(&mut self, lane: u64, place: Place) -> Vec<QueuedEntry> {
        self.take_back(|item| item.lane == lane && item.place > place)
    }

    /// Takes back the matching entries, in their order.
    pub(super) fn take_back(&mut self, is_wanted: impl Fn(&QueuedEntry) -> bool) -> Vec<QueuedEntry> {
        let mut found: Vec<_> = self
            .find(|held| is_wanted(&held.item))
            .map(|(held, ticket)| (held.item.place, ticket))
            .collect();
        found.sort_unstable_by_key(|(place, _)| *place);
        found
            .into_iter()
            .filter_map(|(_, ticket)| self.give(ticket))
            .collect()
    }

    fn find(
        &self,
        is_wanted: impl Fn(&InFlightEntry) -> bool,
    ) -> impl Iterator<Item = (&InFlightEntry, Ticket)> {
        (0..).zip(&self.slots).filter_map(move |(number, slot)| {
            let held = slot.held.as_ref().filter(|held| is_wanted(held))?;
            Some((
                held,
                Ticket {
                    slot: number,
                    generation: slot.generation,
                },
            ))
        })
    }

    pub(super) fn items(&self) -> impl Iterator<Item = &QueuedEntry> {
        self.slots
            .iter()
            .filter_map(|slot| Some(&slot.held.as_ref()?.item))
    }

    pub(super) fn answers(&self) -> u64 {
        self.answers
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    /// Whether no entry of the partition is being handled.
    pub(super) fn is_free(&self, partition: u32) -> bool {
        self.counts
            .get(partition as usize)
            .is_none_or(|count| *count == 0)
    }
}
