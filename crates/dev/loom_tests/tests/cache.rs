//! Runs every interleaving of threads that load, wait for and invalidate one key of a cache in memory:
//! `RUSTFLAGS="--cfg patterns_loom" cargo test --release -p loom_tests --test cache`.
#![cfg(patterns_loom)]

use std::sync::{
    Arc,
    // The cache marks a running load in a thread-local variable, which all threads of Loom share. So they must not
    // switch during a load, as they would at an atomic of Loom.
    atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
};
use std::time::Duration;

use cache::SyncCache;
use loom::thread::{self, JoinHandle};

const KEY: u64 = 7;
const OLD: u64 = 1;
const NEW: u64 = 2;

/// A cache in front of a database with one row.
struct World {
    cache: SyncCache<u64, u64>,
    row: AtomicU64,
    /// Whether the row has changed, and the cache was told.
    is_changed: AtomicBool,
}

impl World {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            // Loom repeats each run, so nothing may depend on the time.
            cache: SyncCache::builder()
                .max_capacity(10)
                .time_to_live(Duration::MAX)
                .build_sync(),
            row: AtomicU64::new(OLD),
            is_changed: AtomicBool::new(false),
        })
    }

    /// Reads the row through the cache, and checks that it is not older than a change that had finished.
    fn read(&self) {
        let was_changed = self.is_changed.load(SeqCst);
        let value = self.cache.get_or_insert_with(&KEY, || self.row.load(SeqCst));
        assert!(value == NEW || !was_changed, "a stale read");
    }

    /// Changes the row, and then tells the cache.
    fn write(&self, tell: fn(&SyncCache<u64, u64>)) {
        // Loom switches threads only at a lock. With this one, the row can change after a load has read it.
        self.cache.get(&KEY);
        self.row.store(NEW, SeqCst);

        tell(&self.cache);
        self.is_changed.store(true, SeqCst);
    }

    fn spawn_reader(self: &Arc<Self>) -> JoinHandle<()> {
        let world = Arc::clone(self);
        thread::spawn(move || world.read())
    }
}

/// One reader loads the row and fills the entry, and the other waits for it, while the row changes.
#[test]
fn an_invalidation_meets_a_fill_and_a_waiter() {
    let changes: [fn(&SyncCache<u64, u64>); 4] = [
        |cache| cache.invalidate(&KEY),
        |cache| cache.insert(KEY, NEW),
        |cache| cache.invalidate_if(|_, value| *value == OLD),
        SyncCache::invalidate_all,
    ];

    for change in changes {
        let have_met = Arc::new(AtomicBool::new(false));
        let record = Arc::clone(&have_met);

        loom::model(move || {
            let world = World::new();
            let readers = [world.spawn_reader(), world.spawn_reader()];

            world.write(change);
            assert_ne!(world.cache.get(&KEY), Some(OLD), "a stale entry");

            readers.into_iter().for_each(|reader| reader.join().unwrap());
            world.read();

            let stats = world.cache.stats();
            record.fetch_or(stats.coalesced > 0 && stats.refused_revoked > 0, SeqCst);
        });
        assert!(have_met.load(SeqCst), "no waiter has seen its load revoked");
    }
}

#[test]
fn a_read_after_an_invalidation_gets_nothing_from_an_earlier_load() {
    loom::model(|| {
        let world = World::new();
        let reader = world.spawn_reader();

        world.write(|cache| cache.invalidate(&KEY));
        world.read();
        reader.join().unwrap();
        assert_eq!(world.cache.get(&KEY), Some(NEW));
    });
}

#[test]
fn concurrent_misses_share_one_load() {
    loom::model(|| {
        let world = World::new();
        let reader = world.spawn_reader();
        world.read();
        reader.join().unwrap();

        assert_eq!(world.cache.stats().loads, 1);
    });
}
