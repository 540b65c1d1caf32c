//! Numbers the distinct keys of a trace, so that a replay keeps its state in arrays.

use std::hash::BuildHasher;

use anyhow::Context;
use hashbrown::{DefaultHashBuilder, HashTable};

/// Takes the bytes of each key once, and about 20 more.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    /// All keys, one after the other.
    bytes: Vec<u8>,
    /// Where each key ends in `bytes`.
    ends: Vec<usize>,
    numbers: HashTable<u32>,
    hasher: DefaultHashBuilder,
}

impl Keys {
    /// The number of `key`. Keys are numbered from 0 in the order in which they first occur.
    pub(crate) fn number(&mut self, key: &[u8]) -> anyhow::Result<u32> {
        let hash = self.hasher.hash_one(key);
        if let Some(number) = self.numbers.find(hash, |number| self.get(*number) == key) {
            return Ok(*number);
        }

        let count = self.len();
        self.insert(hash, key)
            .with_context(|| format!("no memory for more than {count} distinct keys"))
    }

    fn insert(&mut self, hash: u64, key: &[u8]) -> Option<u32> {
        let number = u32::try_from(self.len()).ok()?;
        self.bytes.try_reserve(key.len()).ok()?;
        self.ends.try_reserve(1).ok()?;
        self.bytes.extend(key);
        self.ends.push(self.bytes.len());

        let rehash = |number: &u32| self.hasher.hash_one(slice(&self.bytes, &self.ends, *number));
        self.numbers.try_reserve(1, rehash).ok()?;
        self.numbers.insert_unique(hash, number, rehash);
        Some(number)
    }

    pub(crate) fn get(&self, number: u32) -> &[u8] {
        slice(&self.bytes, &self.ends, number)
    }

    pub(crate) const fn len(&self) -> usize {
        self.ends.len()
    }
}

fn slice<'a>(bytes: &'a [u8], ends: &[usize], number: u32) -> &'a [u8] {
    let index = number as usize;
    let start = index.checked_sub(1).map_or(0, |previous| ends[previous]);
    &bytes[start..ends[index]]
}
