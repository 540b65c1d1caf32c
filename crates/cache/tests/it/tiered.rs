//! Copies in memory in front of a shared store.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use cache::{
    Ack, Acks, Error, Floor, Memory, Result, Store, Tiered, TieredBuilder, Version,
    backend::{
        BoxFuture, Capability, Entry, Fill, FillResponse, InvalidationEvent, InvalidationSource,
        InvalidationStream, LeaseRequest, LeaseResponse, LeaseToken, Namespace,
    },
};
use parking_lot::Mutex;
use testkit::SplitMix64;
use tokio::sync::{Semaphore, mpsc};

const LONG: Duration = Duration::from_secs(1_000);

/// A store that other processes also use. Its response to a read may be delayed.
#[derive(Debug)]
struct Shared {
    store: Memory<u64, String>,
    way: Semaphore,
    is_down: AtomicBool,
    tell: mpsc::Sender<InvalidationEvent<u64>>,
    told: Mutex<Option<mpsc::Receiver<InvalidationEvent<u64>>>>,
}

struct Events(mpsc::Receiver<InvalidationEvent<u64>>);

impl InvalidationStream<u64> for Events {
    fn next(&mut self) -> BoxFuture<'_, Option<InvalidationEvent<u64>>> {
        Box::pin(self.0.recv())
    }
}

impl InvalidationSource<u64> for Shared {
    fn listen(&self) -> Result<Box<dyn InvalidationStream<u64>>> {
        Ok(Box::new(Events(self.told.lock().take().unwrap())))
    }
}

impl Store<u64, String> for Shared {
    fn capability(&self) -> Capability {
        self.store.capability()
    }

    async fn get(&self, key: &u64) -> Result<Option<Entry<String>>> {
        if self.is_down.load(Relaxed) {
            return Err(Error::transient("down"));
        }

        let found = self.store.get(key).await;
        let _arrived = self.way.acquire().await;
        found
    }

    async fn get_many(&self, keys: &[u64]) -> Vec<Result<Option<Entry<String>>>> {
        self.store.get_many(keys).await
    }

    async fn lease(&self, key: &u64, request: LeaseRequest) -> Result<LeaseResponse<Entry<String>>> {
        self.store.lease(key, request).await
    }

    async fn fill(&self, key: &u64, token: LeaseToken, fill: Fill<String>) -> Result<FillResponse> {
        self.store.fill(key, token, fill).await
    }

    async fn renew(&self, key: &u64, token: LeaseToken, ttl: Duration) -> Result<bool> {
        self.store.renew(key, token, ttl).await
    }

    async fn current_lease(&self, key: &u64) -> Result<Option<LeaseToken>> {
        self.store.current_lease(key).await
    }

    fn unreadable_entries(&self) -> u64 {
        self.store.unreadable_entries()
    }

    fn namespace(&self) -> Option<Namespace> {
        self.store.namespace()
    }

    async fn release(&self, key: &u64, token: LeaseToken) -> Result<()> {
        self.store.release(key, token).await
    }

    async fn invalidate(&self, key: &u64, floor: Floor, keep: Duration, ack: Ack) -> Result<Acks> {
        self.store.invalidate(key, floor, keep, ack).await
    }

    async fn put(&self, key: &u64, fill: Fill<String>) -> Result<()> {
        self.store.put(key, fill).await
    }

    async fn remove(&self, key: &u64) -> Result<()> {
        self.store.remove(key).await
    }

    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

type Builder = TieredBuilder<u64, String, Shared>;

async fn tiered(ttl: Duration) -> Tiered<u64, String, Shared> {
    tiered_with(ttl, |builder| builder).await
}

async fn tiered_with(
    ttl: Duration,
    configure: impl FnOnce(Builder) -> Builder,
) -> Tiered<u64, String, Shared> {
    let (tell, told) = mpsc::channel(8);
    tell.try_send(InvalidationEvent::Subscribed).unwrap();
    let store = Memory::builder().max_capacity(100).build().unwrap();

    let shared = Shared {
        store,
        way: Semaphore::new(1),
        is_down: AtomicBool::new(false),
        tell,
        told: Mutex::new(Some(told)),
    };

    let tiered = configure(Tiered::builder(shared, 100, ttl)).build().unwrap();
    while !tiered.is_subscribed() {
        tokio::task::yield_now().await;
    }
    tiered
}

fn old(keep: Duration) -> Fill<String> {
    let version = Version::new(5).unwrap();
    Fill {
        value: Some("old".to_owned()),
        version,
        fresh: keep,
        keep,
        load_time: Duration::ZERO,
    }
}

async fn read(store: &Tiered<u64, String, Shared>) -> Option<String> {
    store.get(&1).await.unwrap().and_then(|entry| entry.value)
}

/// This holds for invalidations by this process and by others, and whether or not the written version is
/// known.
#[tokio::test]
async fn an_invalidation_during_a_read_leaves_no_old_copy() {
    for (is_other, floor) in [
        (false, Floor::UNKNOWN),
        (true, Floor::UNKNOWN),
        (false, Floor::at(old(LONG).version)),
    ] {
        let store = tiered(LONG).await;
        store.shared().store.put_now(&1, old(LONG));
        let held = store.shared().way.try_acquire().unwrap();
        let mut reading = Box::pin(read(&store));
        assert!(
            tokio::time::timeout(Duration::ZERO, &mut reading).await.is_err(),
            "it is on its way"
        );

        if is_other {
            store.shared().store.invalidate_now(&1, floor, LONG);

            store
                .shared()
                .tell
                .try_send(InvalidationEvent::Invalidated { key: 1, floor })
                .unwrap();

            // An announcement has been applied once the next one is requested.
            while store.shared().tell.capacity() < store.shared().tell.max_capacity() {
                tokio::task::yield_now().await;
            }
        } else {
            store.invalidate(&1, floor, LONG, Ack::None).await.unwrap();
        }

        drop(held);
        assert_eq!(reading.await.as_deref(), Some("old"), "it was asked for before");
        assert_eq!(read(&store).await, None, "told by another: {is_other}, {floor:?}");
    }
}

#[tokio::test]
async fn a_copy_lives_no_longer_than_its_entry_or_its_own_time() {
    let second = Duration::from_secs(1);
    for (of_copies, of_entry) in [(LONG, 10 * second), (10 * second, LONG)] {
        let store = tiered(of_copies).await;
        store.shared().store.put_now(&1, old(of_entry));
        read(&store).await.unwrap();
        let copy = store.get(&1).await.unwrap().unwrap();
        assert_eq!(store.stats().hits, 1, "from memory");
        assert!((1..=10_000).contains(&copy.expires_ms), "{} ms", copy.expires_ms);
    }
}

#[tokio::test]
async fn a_dropped_read_does_not_keep_the_next_from_leaving_a_copy() {
    let store = tiered(LONG).await;
    store.shared().store.put_now(&1, old(LONG));

    let held = store.shared().way.try_acquire().unwrap();
    tokio::time::timeout(Duration::ZERO, read(&store))
        .await
        .unwrap_err();
    drop(held);

    read(&store).await.unwrap();
    read(&store).await.unwrap();
    assert_eq!(store.stats().hits, 1);
}

#[tokio::test]
async fn copies_are_limited_by_weight() {
    let store = tiered_with(LONG, |builder| builder.max_weight(30, |_, text| text.len())).await;

    for key in 0..50 {
        store.shared().store.put_now(&key, old(LONG));
        assert!(store.get(&key).await.unwrap().is_some());
    }

    assert_eq!((store.stats().entries, store.stats().weight), (10, 30));
}

#[tokio::test]
async fn a_copy_that_has_ended_is_served_only_while_the_shared_store_fails() {
    for (stale_if_error, expected) in [(Duration::ZERO, None), (LONG, Some("new"))] {
        // Each copy ends at once.
        let store = tiered_with(Duration::ZERO, |builder| builder.stale_if_error(stale_if_error)).await;
        for text in ["old", "new"] {
            let value = Some(text.to_owned());
            store.shared().store.put_now(&1, Fill { value, ..old(LONG) });
            assert_eq!(read(&store).await.as_deref(), Some(text));
        }

        store.shared().is_down.store(true, Relaxed);
        store.shared().tell.try_send(InvalidationEvent::Lost).unwrap();
        while store.is_subscribed() {
            tokio::task::yield_now().await;
        }

        let entry = store.get(&1).await.ok().flatten();
        assert_eq!(entry.and_then(|entry| entry.value).as_deref(), expected);

        store
            .invalidate(&1, Floor::UNKNOWN, LONG, Ack::None)
            .await
            .unwrap();
        store.get(&1).await.unwrap_err();
    }
}

/// Writes the row `key`, whose value is as long as its version is high, here or in another process.
async fn write(store: &Tiered<u64, String, Shared>, key: u64, version: usize, is_other: bool) {
    let (shared, floor) = (store.shared(), Floor::UNKNOWN);
    if is_other {
        let event = InvalidationEvent::Invalidated { key, floor };
        shared.tell.try_send(event).unwrap();
        while shared.tell.capacity() < shared.tell.max_capacity() {
            tokio::task::yield_now().await;
        }
    } else {
        store.invalidate(&key, floor, LONG, Ack::None).await.unwrap();
    }

    let value = Some("x".repeat(version));
    shared.store.put_now(&key, Fill { value, ..old(LONG) });
}

#[tokio::test]
async fn no_combination_of_options_serves_a_copy_that_was_invalidated() {
    for seed in 0..100 {
        let mut random = SplitMix64(seed);
        let mut either = |one, other| if random.below(2) == 0 { one } else { other };
        let (max_age, stale_if_error) = (either(Duration::ZERO, LONG), either(Duration::ZERO, LONG));
        let max_weight = 5 + random.below(40);
        let store = tiered_with(max_age, |builder| {
            let weighted = builder.max_weight(max_weight, |_, text| text.len());
            weighted.stale_if_error(stale_if_error)
        })
        .await;

        let mut versions = [0; 6];
        for _ in 0..200 {
            let key = random.below(6);
            let version = &mut versions[key as usize];
            match random.below(8) {
                0 | 1 => {
                    *version += 1;
                    write(&store, key, *version, random.below(2) == 0).await;
                }
                2 => store.shared().is_down.store(random.below(2) == 0, Relaxed),
                _ => match store.get(&key).await {
                    Ok(entry) => {
                        let value = entry.and_then(|entry| entry.value).unwrap_or_default();
                        assert_eq!(value.len(), *version, "seed {seed}");
                    }
                    Err(_) => assert!(store.shared().is_down.load(Relaxed), "seed {seed}"),
                },
            }

            assert!(store.stats().weight <= max_weight, "seed {seed}");
        }
    }
}

/// The store below does not say that it is shared, but it reports the writes of other processes.
#[cfg(feature = "filters")]
#[tokio::test]
async fn copies_that_other_processes_invalidate_refuse_a_local_filter() {
    let filter = std::sync::Arc::new(filters::Local::builder().build().unwrap());
    let builder = cache::Cache::builder(crate::rows::Rows::new(), tiered(LONG).await);

    let error = builder
        .filter(filter, filters::Xxh3::default())
        .build()
        .unwrap_err();
    assert_eq!(error.kind(), cache::ErrorKind::Config, "{error}");
}
