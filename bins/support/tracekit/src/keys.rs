//! Numbers the distinct keys of a trace, so that a replay keeps its state in arrays.

use std::hash::BuildHasher;

use anyhow::Context;
use hashbrown::{DefaultHashBuilder, HashTable};

/// Takes the bytes of each key once, and about 20 more.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    /// All keys, one after the other.
    text: String,
    /// Where each key ends in `text`.
    ends: Vec<usize>,
    numbers: HashTable<u32>,
    hasher: DefaultHashBuilder,
}

impl Keys {
    /// The number of `key`. Keys are numbered from 0 in the order in which they first occur.
    pub(crate) fn number(&mut self, key: &str) -> anyhow::Result<u32> {
        let hash = self.hasher.hash_one(key);
        if let Some(number) = self.numbers.find(hash, |number| self.get(*number) == key) {
            return Ok(*number);
        }

        let count = self.len();
        self.insert(hash, key)
            .with_context(|| format!("no memory for more than {count} distinct keys"))
    }

    fn insert(&mut self, hash: u64, key: &str) -> Option<u32> {
        let number = u32::try_from(self.len()).ok()?;
        self.text.try_reserve(key.len()).ok()?;
        self.ends.try_reserve(1).ok()?;
        self.text.push_str(key);
        self.ends.push(self.text.len());

        let rehash = |number: &u32| self.hasher.hash_one(slice(&self.text, &self.ends, *number));
        self.numbers.try_reserve(1, rehash).ok()?;
        self.numbers.insert_unique(hash, number, rehash);
        Some(number)
    }

    pub(crate) fn get(&self, number: u32) -> &str {
        slice(&self.text, &self.ends, number)
    }

    pub(crate) const fn len(&self) -> usize {
        self.ends.len()
    }
}

fn slice<'a>(text: &'a str, ends: &[usize], number: u32) -> &'a str {
    let index = number as usize;
    let start = index.checked_sub(1).map_or(0, |previous| ends[previous]);
    &text[start..ends[index]]
}
