//! Keeps the originals of [copies](super::copies) that the backend may have lost.
//!
//! A failover can lose a copy that was not replicated yet, and the new server still accepts the acknowledgement of
//! its original. Neither would ever run. So after a backend error, the copies that were fetched before it are *in
//! doubt*, and their originals are *held*: they are acknowledged only together with the copy. A copy can be held in
//! turn, as the original of a later one.
//!
//! A held original delays no flush, close or handover. The next owner of its partition fetches it again.

use hashbrown::HashMap;

use super::DeliveryQueue;
use crate::EntryId;

#[derive(Default)]
pub(super) struct Originals {
    /// Changes with each backend error. An entry that was fetched in another epoch is in doubt.
    pub(super) epoch: u16,
    /// The copy of each original whose acknowledgement is queued or sent, but not stored yet.
    unstored: HashMap<EntryId, EntryId>,
    /// The held originals of each copy.
    held: HashMap<EntryId, Vec<EntryId>>,
}

impl DeliveryQueue {
    /// Puts all fetched copies in doubt, and holds their originals. `unstored_acks` are the acknowledgements that the
    /// driver has taken, and could not store yet.
    pub(crate) fn doubt_copies(&mut self, unstored_acks: &mut Vec<EntryId>) {
        self.originals.epoch = self.originals.epoch.wrapping_add(1);

        for acks in [unstored_acks, &mut self.acks] {
            self.unstored_acks = self.unstored_acks.saturating_sub(self.originals.hold(acks));
            // A copy that is done already needs no original.
            self.unstored_acks += self.originals.release(acks);
        }
    }

    /// Leaves the originals of all other partitions to their next owners. A consumer that has stalled during a failover
    /// may see no other sign of it.
    pub(crate) fn drop_lost_originals(&mut self, partitions: &[u32], unstored_acks: &mut Vec<EntryId>) {
        let is_lost = |id: &EntryId| !partitions.contains(&id.partition);
        if self.originals.unstored.keys().any(is_lost) {
            self.doubt_copies(unstored_acks);
        }
        self.originals.held.retain(|copy, _| !is_lost(copy));
    }

    /// Notes that these acknowledgements are stored, unless [`doubt_copies`](Self::doubt_copies) has held them.
    pub(crate) fn forget_originals(&mut self, acks: &[EntryId]) {
        if !self.originals.unstored.is_empty() {
            acks.iter().for_each(|id| _ = self.originals.unstored.remove(id));
        }
    }

    /// Acknowledges an original, or holds it if its copy, which was fetched in `epoch`, is in doubt.
    pub(super) fn ack_original(&mut self, original: EntryId, copy: EntryId, epoch: u16) {
        if epoch == self.originals.epoch {
            self.originals.unstored.insert(original, copy);
            self.queue_ack(original);
        } else {
            self.originals.held.entry(copy).or_default().push(original);
        }
    }
}

impl Originals {
    /// Adds the held originals of the entries in `acks` to it, and returns their number.
    pub(super) fn release(&mut self, acks: &mut Vec<EntryId>) -> usize {
        let len_before = acks.len();

        let mut index = 0;
        while !self.held.is_empty()
            && let Some(&copy) = acks.get(index)
        {
            for original in self.held.remove(&copy).unwrap_or_default() {
                // If the copy was only skipped, another error has to hold both again.
                if self.unstored.contains_key(&copy) {
                    self.unstored.insert(original, copy);
                }
                acks.push(original);
            }
            index += 1;
        }
        acks.len() - len_before
    }

    /// Returns a held original to deliver instead of a copy that the backend has lost. It takes over the other ones.
    pub(super) fn replace_lost_copy(&mut self, copy: EntryId) -> Option<EntryId> {
        let mut others = self.held.remove(&copy)?;
        let original = others.pop()?;
        self.held.entry(original).or_default().append(&mut others);
        Some(original)
    }

    /// Removes the originals from `acks` and holds them. Returns their number.
    fn hold(&mut self, acks: &mut Vec<EntryId>) -> usize {
        let len_before = acks.len();
        acks.retain(|id| {
            let Some(copy) = self.unstored.remove(id) else {
                return true;
            };
            self.held.entry(copy).or_default().push(*id);
            false
        });
        len_before - acks.len()
    }
}
