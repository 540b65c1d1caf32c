//! The builder of a [`Tiered`] store.

use std::time::Duration;

use backends::Result;

use super::{LocalCopy, Tiered};
use crate::{Key, Memory, Store, backend::InvalidationSource, builder::MAX_DURATION, memory::WeightLimit};

/// Builds a [`Tiered`] store.
///
/// ```no_run
/// # #[cfg(feature = "redis")]
/// # async fn example(redis: cache::backends::Redis) -> cache::Result<()> {
/// use std::time::Duration;
///
/// use cache::{RedisStore, Tiered};
///
/// let store = Tiered::builder(RedisStore::<u64, String>::new(redis), 10_000, Duration::from_secs(10))
///     .max_weight(64 << 20, |_, page| page.len())
///     .stale_if_error(Duration::from_mins(1))
///     .build()?;
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct TieredBuilder<K, V, T> {
    shared: T,
    capacity: usize,
    ttl: Duration,
    weight_limit: Option<WeightLimit<K, V>>,
    stale_if_error: Duration,
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V> + InvalidationSource<K>>
    TieredBuilder<K, V, T>
{
    pub(super) const fn new(shared: T, capacity: usize, ttl: Duration) -> Self {
        Self {
            shared,
            capacity,
            ttl,
            weight_limit: None,
            stale_if_error: Duration::ZERO,
        }
    }

    /// Limits the total weight of the local copies to `max`. The limit on their number still applies.
    ///
    /// `weigh` is called when a copy is stored. It returns the weight of the value, such as its length in bytes. A
    /// value that is heavier than `max` is always read from the shared store.
    pub fn max_weight(self, max: u64, weigh: impl Fn(&K, &V) -> usize + Send + Sync + 'static) -> Self {
        self.weight_limit(Some(WeightLimit::new(max, Box::new(weigh))))
    }

    pub(crate) fn weight_limit(self, weight_limit: Option<WeightLimit<K, V>>) -> Self {
        Self { weight_limit, ..self }
    }

    /// Keeps each local copy for `duration` after it expires, and serves it if a read from the shared store fails.
    /// By default, such a read is a miss.
    ///
    /// The copy may be missing writes made by other processes, but never a write made through this store. The cache
    /// counts these reads in [`Stats::stale_hits`](crate::Stats::stale_hits).
    pub fn stale_if_error(self, duration: Duration) -> Self {
        Self {
            stale_if_error: duration.min(MAX_DURATION),
            ..self
        }
    }

    /// Builds the store. Requires a Tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Tiered::new`].
    pub fn build(self) -> Result<Tiered<K, V, T>> {
        let weight_limit = self
            .weight_limit
            .map(|limit| limit.for_wrapper(|copy: &LocalCopy<V>| copy.value.as_ref()));
        let memory = Memory::builder()
            .max_capacity(self.capacity)
            .build_with(weight_limit)?;

        Tiered::with_memory(memory, self.shared, self.ttl, self.stale_if_error)
    }
}

backends::impl_debug!(<K, V, T> TieredBuilder { capacity, ttl, weight_limit, stale_if_error });
