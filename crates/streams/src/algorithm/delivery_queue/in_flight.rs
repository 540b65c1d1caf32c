//! The entries of a consumer that handlers have, and their ack timeouts.
//!
//! Each entry is in a *slot* of a table, and its delivery has a [`Ticket`] for that slot. So an
//! acknowledgement finds its entry without hashing. An entry is *finished* once its handler has reported
//! success or failure.

use std::{sync::Arc, time::Duration};

use clock::Time;

use super::QueuedEntry;
use crate::{Delivery, EntryId, algorithm::attempts::RetryPolicy, delivery::Ticket};

/// Entries that are being handled.
///
/// Entries that were taken together form a batch. A handler works on them one after the other, in any order,
/// so the time limit belongs to the batch and restarts with each outcome.
#[derive(Default)]
pub(super) struct InFlight {
    slots: Vec<Slot>,
    /// The indexes of unused slots.
    free_slots: Vec<u32>,
    batches: Vec<TakenBatch>,
    /// The indexes of unused batches.
    free_batches: Vec<u32>,
    /// Number of batches so far.
    batch_number: u64,
    /// Number of entries in flight, indexed by partition.
    partition_counts: Vec<usize>,
    /// The size of their records.
    bytes: usize,
    /// How many of them have had an earlier attempt.
    retry_count: u32,
    /// Number of entries that have left the table, and of extensions.
    activity_count: u64,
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
    position: u32,
}

struct TakenBatch {
    /// Counts up with each batch, and so gives their order. Indexes are reused, numbers are not.
    number: u64,
    /// Entries that are not finished yet.
    unfinished: u32,
    /// Entries that were taken.
    taken: u32,
    taken_at: Time,
    /// When a handler last asked for more time, or zero.
    extended_at: Time,
    /// When the time limit of the current entry started.
    timeout_start: Time,
    /// The time limit of each entry. `Duration::MAX` stands for none.
    ack_timeout: Duration,
    /// Whether the time limit has to restart, because an entry was finished since then, or the batch waits
    /// for earlier batches.
    must_restart: bool,
    /// Each delivery holds a clone. When none is left, no outcome can come any more.
    liveness: Arc<()>,
}

/// An entry whose time limit is exceeded.
pub(super) struct TimedOut {
    pub(super) ticket: Ticket,
    /// Whether the handler is assumed to have been working on this entry. If `false`, the entry was dropped
    /// unfinished with others of its batch.
    pub(super) is_handled: bool,
}

impl InFlight {
    /// Starts a batch, each of whose entries may be handled for `ack_timeout`. Returns its index.
    pub(super) fn begin_batch(&mut self, now: Time, ack_timeout: Duration) -> u32 {
        self.begin_batch_with(now, ack_timeout, Arc::default())
    }

    fn begin_batch_with(&mut self, now: Time, ack_timeout: Duration, liveness: Arc<()>) -> u32 {
        self.batch_number += 1;
        let number = self.batch_number;

        let batch = TakenBatch {
            number,
            unfinished: 0,
            taken: 0,
            taken_at: now,
            extended_at: Time::ZERO,
            timeout_start: now,
            ack_timeout,
            must_restart: false,
            liveness,
        };

        match self.free_batches.pop() {
            Some(index) => {
                self.batches[index as usize] = batch;
                index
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
    pub(super) fn deliver(&mut self, item: QueuedEntry, batch: u32, policy: &RetryPolicy) -> Delivery {
        let slot_index = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() as u32 - 1
        });

        let partition = item.id.partition as usize;
        if partition >= self.partition_counts.len() {
            self.partition_counts.resize(partition + 1, 0);
        }

        self.partition_counts[partition] += 1;
        self.bytes += item.record.size();
        self.retry_count += u32::from(!item.attempts.is_new());
        let slot = &mut self.slots[slot_index as usize];
        // A new generation invalidates the tickets of earlier entries in this slot.
        slot.generation = slot.generation.wrapping_add(1);

        let state = &mut self.batches[batch as usize];
        let delivery = Delivery {
            record: item.record.clone(),
            id: item.id,
            attempt: item.attempts.next_number(),
            postponements: item.postponements,
            is_last_attempt: policy.is_last(item.attempts.failures()),
            #[cfg(feature = "jobs")]
            job: None,
            ticket: Ticket {
                slot: slot_index,
                generation: slot.generation,
            },
            _liveness: Arc::clone(&state.liveness),
        };

        slot.entry = Some(InFlightEntry {
            item,
            batch,
            position: state.taken,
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

        self.free_slots.push(ticket.slot);
        self.partition_counts[item.id.partition as usize] -= 1;
        self.bytes -= item.record.size();
        self.retry_count -= u32::from(!item.attempts.is_new());
        self.activity_count += 1;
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
        state.extended_at = now;
        state.must_restart = false;
        self.activity_count += 1;
        true
    }

    /// The latest extension, or zero, of the batches that handlers have held since `time`. `None` if there is no such
    /// batch.
    pub(super) fn last_extension_of_held(&self, time: Time) -> Option<Time> {
        self.batches
            .iter()
            .filter(|batch| batch.unfinished > 0 && batch.taken_at <= time)
            .filter(|batch| Arc::strong_count(&batch.liveness) > 1)
            .map(|batch| batch.extended_at)
            .max()
    }

    /// Starts the time limit of entries that had none so far, `ack_timeout` for each. They move from their
    /// batches into one new batch.
    pub(super) fn start_timeouts(&mut self, tickets: &[Ticket], now: Time, ack_timeout: Duration) {
        let mut new_batch = None;
        for ticket in tickets {
            let Some(old_batch) = self.entry(*ticket).map(|entry| entry.batch) else {
                continue;
            };

            // The deliveries still hold the `liveness` of the old batch. The new batch shares it, so that it
            // can tell when they are dropped.
            let liveness = Arc::clone(&self.batches[old_batch as usize].liveness);
            let batch = *new_batch.get_or_insert_with(|| self.begin_batch_with(now, ack_timeout, liveness));
            let state = &mut self.batches[batch as usize];
            let position = state.taken;
            state.unfinished += 1;
            state.taken += 1;

            if let Some(entry) = self.entry(*ticket) {
                entry.batch = batch;
                entry.position = position;
            }

            // The entry has only moved, but the old batch no longer waits for it.
            self.finish_in_batch(old_batch);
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
        let oldest = self
            .batches
            .iter()
            .filter(|batch| is_timed(batch))
            .map(|batch| batch.number)
            .min();

        let mut timed_out = Vec::new();
        for index in 0..self.batches.len() {
            let batch = &mut self.batches[index];
            if !is_timed(batch) {
                continue;
            }

            // `must_restart` makes the time of such a batch start at the first check in which it is the
            // oldest.
            let waits_for_earlier_batch = in_order && Some(batch.number) != oldest;
            if waits_for_earlier_batch {
                batch.must_restart = true;
            } else if batch.must_restart {
                // The restart happens here, so that an acknowledgement does not have to read the clock.
                batch.timeout_start = now;
                batch.must_restart = false;
            } else if batch.timeout_start + batch.ack_timeout <= now {
                batch.timeout_start = now;
                // The time limit was just restarted, so that the next entry of the batch gets its full time.
                timed_out.extend(self.timed_out_entries(index as u32));
            }
        }

        timed_out
    }

    /// The first unfinished entry of a batch that has timed out, or all of them if its deliveries were
    /// dropped. Only the first one counts as handled.
    fn timed_out_entries(&self, batch: u32) -> impl Iterator<Item = TimedOut> {
        let mut unfinished: Vec<_> = self.find(move |entry| entry.batch == batch).collect();
        unfinished.sort_unstable_by_key(|(entry, _)| entry.position);

        // The batch itself holds one reference.
        let has_deliveries = Arc::strong_count(&self.batches[batch as usize].liveness) > 1;
        if has_deliveries {
            unfinished.truncate(1);
        }

        unfinished
            .into_iter()
            .enumerate()
            .map(|(index, (_, ticket))| TimedOut {
                ticket,
                is_handled: index == 0,
            })
    }

    /// Takes back the entries of a key that are behind `id`, in their order.
    pub(super) fn take_later(&mut self, key_hash: u64, id: EntryId) -> Vec<QueuedEntry> {
        self.take_back(|item| item.key_hash == key_hash && item.id > id)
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
        (0..).zip(&self.slots).filter_map(move |(slot_index, slot)| {
            let entry = slot.entry.as_ref().filter(|entry| is_wanted(entry))?;
            Some((
                entry,
                Ticket {
                    slot: slot_index,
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

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn retry_count(&self) -> u32 {
        self.retry_count
    }

    /// The most entries that were ever in flight at once, which stands for the number of handlers.
    pub(super) fn most_entries(&self) -> u32 {
        self.slots.len() as u32
    }

    pub(super) fn activity_count(&self) -> u64 {
        self.activity_count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free_slots.len() == self.slots.len()
    }

    /// Whether no entry of the partition is being handled.
    pub(super) fn is_partition_idle(&self, partition: u32) -> bool {
        self.partition_counts
            .get(partition as usize)
            .is_none_or(|count| *count == 0)
    }
}
