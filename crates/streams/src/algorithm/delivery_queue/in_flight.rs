//! The entries of a consumer that handlers have, and their ack timeouts.
//!
//! Each entry is in a *slot* of a table, and its delivery has a [`Ticket`] for that slot. So an
//! acknowledgement finds its entry without hashing. An entry is *finished* once its handler has reported
//! success or failure.

use std::{sync::Arc, time::Duration};

use clock::Time;

use super::QueuedEntry;
use crate::{Delivery, EntryId, delivery::Ticket};

/// Entries that are being handled.
///
/// Entries that were taken together form a batch. A handler works on them one after the other, in any order,
/// so the time limit belongs to the batch and restarts with each outcome.
#[derive(Default)]
pub(super) struct InFlight {
    slots: Vec<Slot>,
    /// The indexes of unused slots.
    free: Vec<u32>,
    batches: Vec<TakenBatch>,
    /// The indexes of unused batches.
    free_batches: Vec<u32>,
    /// Number of batches so far.
    batch_number: u64,
    /// Number of entries in flight, indexed by partition.
    counts: Vec<usize>,
    /// Number of entries that have left the table.
    completed_count: u64,
}

#[derive(Default)]
struct Slot {
    /// How often the slot was used. A [`Ticket`] of an earlier use is not valid any more.
    generation: u32,
    entry: Option<InFlightEntry>,
}

struct InFlightEntry {
    item: QueuedEntry,
    /// The index of its batch in `batches`.
    batch: u32,
    /// Its position in the batch, from 0.
    rank: u32,
}

struct TakenBatch {
    /// Counts up with each batch, and so gives their order. Indexes are reused, numbers are not.
    number: u64,
    /// Entries that are not finished yet.
    unfinished: u32,
    /// Entries that were taken.
    taken: u32,
    /// When the time limit of the current entry started.
    timeout_start: Time,
    /// The time limit of each entry. `Duration::MAX` stands for none.
    ack_timeout: Duration,
    /// Whether the time limit has to restart, because an entry was finished since then, or the batch waits
    /// for earlier batches.
    must_restart: bool,
    /// Each delivery holds a clone. When none is left, no outcome can come any more.
    handler: Arc<()>,
}

/// An entry whose time limit is exceeded.
pub(super) struct TimedOut {
    pub(super) ticket: Ticket,
    /// It was being handled. Otherwise it was dropped unfinished with others of its batch.
    pub(super) is_handled: bool,
}

impl InFlight {
    /// Starts a batch, each of whose entries may be handled for `ack_timeout`. Returns its index.
    pub(super) fn begin_batch(&mut self, now: Time, ack_timeout: Duration) -> u32 {
        self.begin_batch_with(now, ack_timeout, Arc::default())
    }

    fn begin_batch_with(&mut self, now: Time, ack_timeout: Duration, handler: Arc<()>) -> u32 {
        self.batch_number += 1;
        let number = self.batch_number;

        let batch = TakenBatch {
            number,
            unfinished: 0,
            taken: 0,
            timeout_start: now,
            ack_timeout,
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
    pub(super) fn release_if_empty(&mut self, batch: u32) {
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

        let partition = item.id.partition as usize;
        if partition >= self.counts.len() {
            self.counts.resize(partition + 1, 0);
        }

        self.counts[partition] += 1;
        let slot = &mut self.slots[number as usize];
        slot.generation = slot.generation.wrapping_add(1);

        let state = &mut self.batches[batch as usize];
        let delivery = Delivery {
            record: item.record.clone(),
            id: item.id,
            attempt: item.attempts.next_number(),
            ticket: Ticket {
                slot: number,
                generation: slot.generation,
            },
            _handler: Arc::clone(&state.handler),
        };

        slot.entry = Some(InFlightEntry {
            item,
            batch,
            rank: state.taken,
        });

        state.unfinished += 1;
        state.taken += 1;
        delivery
    }

    /// When the time limit of an entry started; `None` if it is not held any more.
    pub(super) fn timeout_start(&mut self, ticket: Ticket) -> Option<Time> {
        let batch = self.entry(ticket)?.batch;
        Some(self.batches[batch as usize].timeout_start)
    }

    /// Takes back an entry; `None` if it is not held any more.
    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<QueuedEntry> {
        let slot = self
            .slots
            .get_mut(ticket.slot as usize)
            .filter(|slot| slot.generation == ticket.generation)?;
        let InFlightEntry { item, batch, .. } = slot.entry.take()?;

        self.free.push(ticket.slot);
        self.counts[item.id.partition as usize] -= 1;
        self.completed_count += 1;
        self.finish_in_batch(batch);
        Some(item)
    }

    /// Notes that an entry of the batch is finished.
    fn finish_in_batch(&mut self, batch: u32) {
        let state = &mut self.batches[batch as usize];
        state.unfinished -= 1;
        state.must_restart = true;
        if state.unfinished == 0 {
            self.free_batches.push(batch);
        }
    }

    /// Restarts the time limit of the batch that this entry belongs to. Returns `false` if the entry is not
    /// held any more.
    pub(super) fn extend(&mut self, ticket: Ticket, now: Time) -> bool {
        let Some(batch) = self.entry(ticket).map(|entry| entry.batch) else {
            return false;
        };

        let state = &mut self.batches[batch as usize];
        state.timeout_start = now;
        state.must_restart = false;
        true
    }

    /// Starts the time limit of entries that had none so far, `ack_timeout` for each. They move from their
    /// batches into one new batch.
    pub(super) fn start_timeouts(&mut self, tickets: &[Ticket], now: Time, ack_timeout: Duration) {
        let mut new = None;
        for ticket in tickets {
            let Some(old) = self.entry(*ticket).map(|entry| entry.batch) else {
                continue;
            };

            let handler = Arc::clone(&self.batches[old as usize].handler);
            let batch = *new.get_or_insert_with(|| self.begin_batch_with(now, ack_timeout, handler));
            let state = &mut self.batches[batch as usize];
            let rank = state.taken;
            state.unfinished += 1;
            state.taken += 1;

            if let Some(entry) = self.entry(*ticket) {
                entry.batch = batch;
                entry.rank = rank;
            }

            self.finish_in_batch(old);
        }
    }

    /// The id of an entry that is held, and the number of its attempt.
    pub(super) fn attempt(&mut self, ticket: Ticket) -> Option<(EntryId, u32)> {
        self.entry(ticket)
            .map(|entry| (entry.item.id, entry.item.attempts.next_number()))
    }

    fn entry(&mut self, ticket: Ticket) -> Option<&mut InFlightEntry> {
        let slot = self
            .slots
            .get_mut(ticket.slot as usize)
            .filter(|slot| slot.generation == ticket.generation)?;
        slot.entry.as_mut()
    }

    /// Entries whose time limit is exceeded: the first one of each batch, or all if their deliveries were
    /// dropped. If batches are handled `in_order`, the time of a batch starts when the earlier ones are
    /// finished.
    pub(super) fn timed_out(&mut self, now: Time, in_order: bool) -> Vec<TimedOut> {
        let is_timed = |batch: &TakenBatch| batch.unfinished > 0 && batch.ack_timeout < Duration::MAX;
        // The number of the oldest batch with a running time limit.
        let first = self
            .batches
            .iter()
            .filter(|batch| is_timed(batch))
            .map(|batch| batch.number)
            .min();

        let mut timed_out = Vec::new();
        for (number, batch) in (0_u32..)
            .zip(&mut self.batches)
            .filter(|(_, batch)| is_timed(batch))
        {
            if in_order && Some(batch.number) != first {
                batch.must_restart = true;
            } else if batch.must_restart {
                // The restart happens here, so that an acknowledgement does not have to read the clock.
                batch.timeout_start = now;
                batch.must_restart = false;
            } else if batch.timeout_start + batch.ack_timeout <= now {
                batch.timeout_start = now;
                // Only the batch itself holds the handle, so all its deliveries were dropped.
                let is_dropped = Arc::strong_count(&batch.handler) == 1;
                timed_out.push((number, is_dropped));
            }
        }

        timed_out
            .into_iter()
            .flat_map(|(batch, is_dropped)| self.unfinished_entries(batch, is_dropped))
            .collect()
    }

    /// The first unfinished entry of a batch, or all of them with `are_all`. Only the first one counts as
    /// handled.
    fn unfinished_entries(&self, batch: u32, are_all: bool) -> Vec<TimedOut> {
        let mut found: Vec<_> = self.find(|entry| entry.batch == batch).collect();
        found.sort_unstable_by_key(|(entry, _)| entry.rank);
        found.truncate(if are_all { found.len() } else { 1 });

        let timed_out = |(rank, (_, ticket))| TimedOut {
            ticket,
            is_handled: rank == 0,
        };
        found.into_iter().enumerate().map(timed_out).collect()
    }

    /// Takes back the entries of a key that are behind `id`, in their order.
    pub(super) fn take_later(&mut self, lane: u64, id: EntryId) -> Vec<QueuedEntry> {
        self.take_back(|item| item.lane == lane && item.id > id)
    }

    /// Takes back the matching entries, in their order.
    pub(super) fn take_back(&mut self, is_wanted: impl Fn(&QueuedEntry) -> bool) -> Vec<QueuedEntry> {
        let mut found: Vec<_> = self
            .find(|entry| is_wanted(&entry.item))
            .map(|(entry, ticket)| (entry.item.id, ticket))
            .collect();
        found.sort_unstable_by_key(|(id, _)| *id);
        found
            .into_iter()
            .filter_map(|(_, ticket)| self.remove(ticket))
            .collect()
    }

    fn find(
        &self,
        is_wanted: impl Fn(&InFlightEntry) -> bool,
    ) -> impl Iterator<Item = (&InFlightEntry, Ticket)> {
        (0..).zip(&self.slots).filter_map(move |(number, slot)| {
            let entry = slot.entry.as_ref().filter(|entry| is_wanted(entry))?;
            Some((
                entry,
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
            .filter_map(|slot| Some(&slot.entry.as_ref()?.item))
    }

    pub(super) fn completed_count(&self) -> u64 {
        self.completed_count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    /// Whether no entry of the partition is being handled.
    pub(super) fn is_partition_idle(&self, partition: u32) -> bool {
        self.counts
            .get(partition as usize)
            .is_none_or(|count| *count == 0)
    }
}
