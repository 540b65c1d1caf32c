//! Applies the rules of a [`Slot`] to the nodes of a [`Memory`](super::Memory) store.
//!
//! A node has content, a lease (the right to fill its key) and a floor (the version that a fill must exceed). It
//! expires with the last of the three, and they are evicted together. Times are in milliseconds.

use std::{borrow::Borrow, hash::Hash};

use super::{
    Policy, millis_rounded_up,
    shard::{self, Expires, Shard},
    table::Queue,
};
use crate::{
    Floor,
    backend::{Entry, LeaseRequest, LeaseResponse},
    slot::{Admission, Content, Slot},
};

type Evicted<K, V> = shard::Evicted<K, PackedSlot<V>>;

/// A [`Slot`], in little more space than its content.
pub(super) enum PackedSlot<V> {
    Filled(Content<V>),
    Bare(Admission),
    /// Content that is being refreshed.
    Both(Box<(Content<V>, Admission)>),
}

impl<V> Expires for PackedSlot<V> {
    fn expires_at(&self) -> u64 {
        match self {
            Self::Filled(content) => content.expires_at,
            Self::Bare(admission) => admission.ends_at(),
            Self::Both(both) => both.0.expires_at.max(both.1.ends_at()),
        }
    }
}

/// A key, with its hash and the current time. Both are found before the shard is locked.
pub(super) struct Lookup<'a, Q: ?Sized> {
    pub(super) key: &'a Q,
    pub(super) hash: u64,
    pub(super) now: u64,
}

impl<K: Clone + Eq + Hash, V: Clone> Shard<K, PackedSlot<V>, ()> {
    /// Returns the entry of a key, and counts the hit. After a miss, returns the index of its node, if it has one.
    #[inline(always)]
    pub(super) fn get<Q: Eq + ?Sized>(&mut self, lookup: &Lookup<'_, Q>) -> Result<Entry<V>, Option<u32>>
    where
        K: Borrow<Q>,
    {
        let (index, node) = self.table.find(lookup.hash, lookup.key).ok_or(None)?;
        let content = match &node.value {
            PackedSlot::Filled(content) => content,
            PackedSlot::Both(both) => &both.0,
            PackedSlot::Bare(_) => return Err(Some(index)),
        };
        if content.expires_at <= lookup.now {
            return Err(Some(index));
        }

        let entry = to_entry(content, lookup.now);
        self.hits += 1;
        match self.policy {
            Policy::S3Fifo => node.record_use(),
            Policy::Lru => self.make_most_recent(index),
        }
        Ok(entry)
    }

    #[inline(always)]
    pub(super) fn lease(
        &mut self,
        lookup: &Lookup<'_, K>,
        request: LeaseRequest,
    ) -> (LeaseResponse<Entry<V>>, Evicted<K, V>) {
        let (index, evicted) = self.find_or_insert(lookup);
        let ttl_ms = millis_rounded_up(request.ttl);
        let leased = self.with_slot(index, |slot| {
            let response = slot.lease(lookup.now, request.token, ttl_ms, request.seen);
            response.map_filled(|content| to_entry(content, lookup.now))
        });

        match leased {
            LeaseResponse::Filled(_) if self.policy == Policy::Lru => self.make_most_recent(index),
            LeaseResponse::Filled(_) => self.table[index].record_use(),
            LeaseResponse::Granted if self.table[index].queue == Queue::Bare => self.record_bare(index),
            _ => (),
        }
        (leased, evicted)
    }

    /// Drops the content and the lease of a node, and keeps `floor` for `keep_ms`.
    pub(super) fn invalidate(&mut self, now: u64, index: u32, floor: Floor, keep_ms: u64) -> Evicted<K, V> {
        self.with_slot(index, |slot| slot.invalidate(now, floor, keep_ms));
        self.record_bare(index);
        self.remove_if_expired(now, index)
    }

    pub(super) fn find(&mut self, lookup: &Lookup<'_, K>) -> Option<u32> {
        self.table.index_of(lookup.hash, lookup.key)
    }

    /// Returns the index of a key's node. If there is none, this creates an empty one, which may evict another.
    #[inline(always)]
    pub(super) fn find_or_insert(&mut self, lookup: &Lookup<'_, K>) -> (u32, Evicted<K, V>) {
        if let Some(index) = self.find(lookup) {
            return (index, None);
        }

        let empty = PackedSlot::Bare(Admission::default());
        self.insert(lookup.now, lookup.hash, lookup.key.clone(), empty, None)
    }

    /// Unpacks the slot of a node, applies `operation` to it, and packs it again.
    #[inline(always)]
    pub(super) fn with_slot<R>(&mut self, index: u32, operation: impl FnOnce(&mut Slot<V>) -> R) -> R {
        let value = &mut self.table[index].value;
        let (content, admission) = match std::mem::replace(value, PackedSlot::Bare(Admission::default())) {
            PackedSlot::Filled(content) => (Some(content), Admission::default()),
            PackedSlot::Bare(admission) => (None, admission),
            PackedSlot::Both(both) => (Some(both.0), both.1),
        };

        let mut slot = Slot { content, admission };
        let result = operation(&mut slot);

        *value = match (slot.content, slot.admission) {
            (None, admission) => PackedSlot::Bare(admission),
            (Some(content), admission) if admission.ends_at() == 0 => PackedSlot::Filled(content),
            (Some(content), admission) => PackedSlot::Both(Box::new((content, admission))),
        };
        result
    }
}

#[inline]
fn to_entry<V: Clone>(content: &Content<V>, now: u64) -> Entry<V> {
    Entry {
        value: content.value.clone(),
        version: content.version,
        fresh_ms: content.fresh_until.cast_signed().wrapping_sub(now.cast_signed()),
        expires_ms: content.expires_at.saturating_sub(now),
        fresh_until: content.fresh_until,
        load_ms: content.load_ms,
    }
}
