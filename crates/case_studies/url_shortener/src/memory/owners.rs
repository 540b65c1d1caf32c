use std::{
    hash::BuildHasher,
    sync::{
        OnceLock,
        atomic::{
            AtomicU32,
            Ordering::{AcqRel, Acquire, Relaxed, Release},
        },
    },
};

use hashbrown::{DefaultHashBuilder, HashTable};
use parking_lot::RwLock;

use super::{LinkDetails, segments::Segments};

/// Maps the names of owners to numbers, so that links need not repeat the names. Number 0 stands for links
/// without an owner.
#[derive(Debug)]
pub(super) struct Owners {
    known: Segments<Owner, 12>,
    next: AtomicU32,
    numbers: Box<[RwLock<HashTable<u32>>]>,
    hasher: DefaultHashBuilder,
}

#[derive(Debug, Default)]
struct Owner {
    name: OnceLock<Box<str>>,
    /// One above the number of the owner's newest link; 0 without links.
    newest: AtomicU32,
}

impl Owners {
    const SHARDS: usize = 64;
    const MOST: u32 = 1 << 28;

    pub(super) fn new() -> Self {
        Self {
            known: Segments::new((Self::MOST >> 12) as usize),
            next: AtomicU32::new(1),
            numbers: (0..Self::SHARDS).map(|_| RwLock::default()).collect(),
            hasher: DefaultHashBuilder::default(),
        }
    }

    /// The number of an owner who already has one.
    pub(super) fn find(&self, name: &str) -> Option<u32> {
        if name.is_empty() {
            return Some(0);
        }
        let hash = self.hasher.hash_one(name);
        let numbers = self.numbers[hash as usize % Self::SHARDS].read();
        numbers.find(hash, |&number| self.name(number) == name).copied()
    }

    /// The number of an owner, assigned on first use; `None` if there are too many owners.
    #[inline]
    pub(super) fn number(&self, name: &str) -> Option<u32> {
        self.find(name).or_else(|| self.add_name(name))
    }

    #[cold]
    fn add_name(&self, name: &str) -> Option<u32> {
        let hash = self.hasher.hash_one(name);
        let mut numbers = self.numbers[hash as usize % Self::SHARDS].write();
        if let Some(&number) = numbers.find(hash, |&number| self.name(number) == name) {
            return Some(number);
        }

        let next = self
            .next
            .fetch_update(Relaxed, Relaxed, |next| (next < Self::MOST).then_some(next + 1));
        let number = next.ok()?;
        let _ = self.known.make(number).name.set(name.into());

        numbers.insert_unique(hash, number, |&number| self.hasher.hash_one(self.name(number)));
        Some(number)
    }

    pub(super) fn name(&self, number: u32) -> &str {
        self.known
            .get(number)
            .and_then(|owner| owner.name.get())
            .map_or("", |name| name)
    }

    /// One above the number of the owner's newest link; 0 without links.
    pub(super) fn newest(&self, owner: u32) -> u32 {
        self.known
            .get(owner)
            .map_or(0, |owner| owner.newest.load(Acquire))
    }

    /// Makes a link the newest of its owner.
    #[inline]
    pub(super) fn add<const BITS: u32>(&self, owner: u32, number: u32, notes: &Segments<LinkDetails, BITS>) {
        let newest = &self.known.make(owner).newest;
        let note = notes.make(number);

        let mut before = newest.load(Relaxed);
        loop {
            note.before.store(before, Release);
            match newest.compare_exchange_weak(before, number + 1, AcqRel, Relaxed) {
                Ok(_) => return,
                Err(other) => before = other,
            }
        }
    }
}
