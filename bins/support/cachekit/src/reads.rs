//! Measures the *ceiling* of a cache's store, a throughput that the cache cannot exceed: reads of one entry
//! that is always there.

use std::{marker::PhantomData, time::Duration};

use bench::Rng;
use cache::{Store, Version, backend::Fill};

use binkit::Part;

/// Reads of a single entry, with as many keys at once as an operation has.
#[derive(Debug)]
pub struct EntryReads<T, V> {
    store: T,
    keys: Vec<u64>,
    value: PhantomData<fn() -> V>,
}

/// A key without a row, which the run never requests.
const KEY: u64 = u64::MAX - 1;
/// How long the entry is kept.
const LIFETIME: Duration = Duration::from_secs(60);

impl<V, T: Store<u64, V>> EntryReads<T, V> {
    /// Stores the entry, with the result of `value` for its key. Each operation reads it `batch` times.
    ///
    /// # Errors
    ///
    /// The errors of the store.
    pub async fn of(store: T, batch: usize, value: impl FnOnce(u64) -> V) -> cache::Result<Self> {
        let fill = Fill {
            value: Some(value(KEY)),
            version: Version::default(),
            fresh: LIFETIME,
            keep: LIFETIME,
            load_time: Duration::ZERO,
        };
        store.put(&KEY, fill).await?;

        Ok(Self {
            store,
            keys: vec![KEY; batch],
            value: PhantomData,
        })
    }
}

impl<V: Send + 'static, T: Store<u64, V>> Part for EntryReads<T, V> {
    type Input = ();

    fn input(&self, _: &mut Rng) {}

    async fn op(&self, (): &()) -> bool {
        match self.keys.as_slice() {
            [key] => self.store.get(key).await.is_ok(),
            keys => self.store.get_many(keys).await.iter().all(Result::is_ok),
        }
    }
}
