//! Cache-aside over an LRU cache whose entries have a lifetime. Times are in seconds. With concurrent callers,
//! this form can keep a stale value: `late_load.rs` shows how.
//!
//! Run it with `cargo run -p cache --example textbook_cache_aside`.
#![expect(clippy::print_stdout, reason = "an example")]

use std::collections::{HashMap, VecDeque};

/// The price of each product, by its id.
pub(crate) type Database = HashMap<u64, u64>;

/// A reader asks the cache first. After a miss, it loads the row and caches it.
pub(crate) fn read(cache: &mut Lru, database: &Database, key: u64, now: u64) -> u64 {
    if let Some(value) = cache.get(key, now) {
        return value;
    }

    let value = database[&key];
    cache.set(key, value, now);
    value
}

/// A writer changes the row, and then invalidates the entry.
pub(crate) fn write(cache: &mut Lru, database: &mut Database, key: u64, value: u64) {
    database.insert(key, value);
    cache.remove(key);
}

struct Entry {
    key: u64,
    value: u64,
    expires_at: u64,
}

pub(crate) struct Lru {
    capacity: usize,
    lifetime: u64,
    /// The most recently used entry is first. A real cache adds a hash table.
    entries: VecDeque<Entry>,
}

impl Lru {
    pub(crate) fn new(capacity: usize, lifetime: u64) -> Self {
        Self {
            capacity,
            lifetime,
            entries: VecDeque::new(),
        }
    }

    fn get(&mut self, key: u64, now: u64) -> Option<u64> {
        let entry = self.remove(key)?;
        if now >= entry.expires_at {
            return None;
        }

        let value = entry.value;
        self.entries.push_front(entry);
        Some(value)
    }

    fn set(&mut self, key: u64, value: u64, now: u64) {
        let expires_at = now + self.lifetime;
        self.remove(key);
        self.entries.push_front(Entry {
            key,
            value,
            expires_at,
        });
        self.entries.truncate(self.capacity);
    }

    fn remove(&mut self, key: u64) -> Option<Entry> {
        let index = self.entries.iter().position(|entry| entry.key == key)?;
        self.entries.remove(index)
    }
}

fn main() {
    let mut database = Database::from([(1, 250), (2, 300), (3, 450)]);
    let mut cache = Lru::new(2, 60);

    // Key 3 evicts key 2, which was used longest ago. At 60 s, key 2 has expired.
    for (now, key) in [(0, 1), (0, 2), (0, 1), (0, 3), (0, 2), (60, 2)] {
        let is_hit = cache.get(key, now).is_some();
        let price = read(&mut cache, &database, key, now);
        println!("at {now} s, key {key}: {price}, cache hit: {is_hit}");
    }

    write(&mut cache, &mut database, 2, 280);
    println!("after a write, key 2: {}", read(&mut cache, &database, 2, 60));
}
