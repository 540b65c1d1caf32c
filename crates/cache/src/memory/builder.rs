//! The builder of a store in memory.

use std::{fmt, hash::Hash, sync::OnceLock, time::Duration};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, CoarseClock};

use super::{
    BACKEND, Memory, Policy,
    shards::{MAX_CAPACITY, MAX_SHARDS, Shards},
    weight::WeightLimit,
};

pub(crate) const DEFAULT_CAPACITY: usize = 100_000;

/// Builds a [`Memory`] store.
///
/// ```
/// use cache::Memory;
///
/// let store: Memory<u64, String> = Memory::builder().max_capacity(1_000).shards(4).build()?;
/// assert_eq!(store.capacity(), 1_000);
/// # Ok::<(), cache::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct MemoryBuilder<C = CoarseClock> {
    capacity: usize,
    policy: Policy,
    shards: Option<usize>,
    clock: ClockChoice<C>,
}

/// Builds a [`Memory`] store with a [maximum weight](MemoryBuilder::max_weight).
///
/// ```
/// use cache::Memory;
///
/// // Holds at most 1 MiB of text.
/// let store = Memory::builder().max_weight(1 << 20, |_: &u64, text: &String| text.len()).build()?;
/// assert!(store.is_empty());
/// # Ok::<(), cache::Error>(())
/// ```
#[must_use]
pub struct WeightedBuilder<K, V, C = CoarseClock> {
    builder: MemoryBuilder<C>,
    limit: WeightLimit<K, V>,
}

#[derive(Clone, Debug)]
enum ClockChoice<C> {
    Given(C),
    /// The clock of the process, which is started only if a store is built with it.
    Shared(fn() -> Result<C>),
}

impl Memory<(), ()> {
    /// Returns a builder. By default the store holds 100,000 entries, uses S3-FIFO, and has a clock
    /// with a resolution of one millisecond.
    #[must_use]
    pub const fn builder() -> MemoryBuilder {
        MemoryBuilder {
            capacity: DEFAULT_CAPACITY,
            policy: Policy::S3Fifo,
            shards: None,
            clock: ClockChoice::Shared(shared_clock),
        }
    }
}

/// Returns the clock that all stores of the process share. It needs only one thread.
fn shared_clock() -> Result<CoarseClock> {
    static SHARED: OnceLock<CoarseClock> = OnceLock::new();

    if let Some(clock) = SHARED.get() {
        return Ok(clock.clone());
    }

    let started = CoarseClock::start(Duration::from_millis(1)).map_err(|error| {
        Error::new(
            ErrorKind::Unavailable,
            BACKEND,
            "build",
            "cannot start the clock thread",
        )
        .with_source(error)
    })?;

    // If another thread has started a clock meanwhile, that one is used, and this one is dropped.
    Ok(SHARED.get_or_init(|| started).clone())
}

impl<C: Clock> MemoryBuilder<C> {
    /// Sets the maximum number of entries.
    ///
    /// For a [`Cache`](crate::Cache), make this more than ten times the number of concurrent loads. In a full
    /// store, their leases get about 10% of the capacity, and a load whose lease is evicted is not cached.
    #[must_use]
    pub fn max_capacity(mut self, entries: usize) -> Self {
        self.capacity = entries;
        self
    }

    /// Sets the eviction policy.
    #[must_use]
    pub fn policy(self, policy: Policy) -> Self {
        Self { policy, ..self }
    }

    /// Sets the number of shards, which must be a power of two.
    ///
    /// Each shard applies the eviction policy to its own entries. With a single shard, the eviction order is exact,
    /// but all threads contend for one lock. By default, a store has at most one shard per 512 entries, and at most 16
    /// per CPU or 128, whichever is more.
    #[must_use]
    pub fn shards(mut self, shards: usize) -> Self {
        self.shards = Some(shards);
        self
    }

    /// Sets the clock used for expiry, for example a `TokioClock` in tests that pause time.
    #[must_use]
    pub fn clock<D: Clock>(self, clock: D) -> MemoryBuilder<D> {
        MemoryBuilder {
            capacity: self.capacity,
            policy: self.policy,
            shards: self.shards,
            clock: ClockChoice::Given(clock),
        }
    }

    /// Builds the store. Memory is allocated as entries are added, not in advance.
    ///
    /// # Errors
    ///
    /// - [`Config`](ErrorKind::Config) if the capacity is zero or above 2^31.
    /// - [`Config`](ErrorKind::Config) if the number of shards is not a power of two, or exceeds 4,096 or the
    ///   capacity.
    /// - [`Unavailable`](ErrorKind::Unavailable) if the clock cannot be started.
    pub fn build<K, V>(self) -> Result<Memory<K, V, C>>
    where
        K: Clone + Eq + Hash,
        V: Clone,
    {
        self.build_with(None)
    }

    /// Limits the total weight of all values to `max`, in addition to the number of entries. `weigh` returns the
    /// weight of a value, such as its length in bytes. Call this last, because it fixes the types of keys and
    /// values.
    ///
    /// When the limit is exceeded, the policy selects values to evict. While a value is being stored, the total may
    /// briefly exceed the limit by that value's weight. A value that is heavier than `max` is rejected with
    /// [`Invalid`](ErrorKind::Invalid).
    ///
    /// A value is weighed when it is stored, and keeps that weight until it is removed. If you change a value in
    /// place, store it again to update its weight.
    ///
    /// ```
    /// use std::sync::Arc;
    ///
    /// // Pages of at most 64 MiB.
    /// let pages = cache::Memory::builder().max_weight(64 << 20, |_: &String, page: &Arc<str>| page.len()).build()?;
    /// # let _: cache::Memory<String, Arc<str>> = pages;
    /// # Ok::<(), cache::Error>(())
    /// ```
    pub fn max_weight<K, V>(
        self,
        max: u64,
        weigh: impl Fn(&K, &V) -> usize + Send + Sync + 'static,
    ) -> WeightedBuilder<K, V, C> {
        WeightedBuilder {
            builder: self,
            limit: WeightLimit::new(max, Box::new(weigh)),
        }
    }

    pub(crate) fn build_with<K, V>(self, weight_limit: Option<WeightLimit<K, V>>) -> Result<Memory<K, V, C>>
    where
        K: Clone + Eq + Hash,
        V: Clone,
    {
        let (capacity, policy, shards) = (self.capacity, self.policy, self.shards);
        let invalid = |message| Err(Error::new(ErrorKind::Config, BACKEND, "build", message));
        if capacity == 0 || capacity > MAX_CAPACITY {
            return invalid(format!("capacity is {capacity}; it must be from 1 to 2^31"));
        }

        let max = MAX_SHARDS.min(capacity);
        if let Some(shard_count) = shards.filter(|count| !count.is_power_of_two() || *count > max) {
            return invalid(format!(
                "shards is {shard_count}; it must be a power of two, at most {max}"
            ));
        }

        let clock = match self.clock {
            ClockChoice::Given(clock) => clock,
            ClockChoice::Shared(start) => start()?,
        };
        let max_weight = weight_limit.as_ref().map(|limit| limit.max);
        Ok(Memory {
            shards: Shards::new(capacity, shards, policy, max_weight),
            clock,
            capacity,
            policy,
            weight_limit,
            is_named: false,
        })
    }
}

impl<K: Clone + Eq + Hash, V: Clone, C: Clock> WeightedBuilder<K, V, C> {
    /// Builds the store.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`MemoryBuilder::build`], and with [`Config`](ErrorKind::Config) if the
    /// maximum weight is zero.
    pub fn build(self) -> Result<Memory<K, V, C>> {
        if self.limit.max == 0 {
            let message = "the maximum weight must be above zero";
            return Err(Error::new(ErrorKind::Config, BACKEND, "build", message));
        }
        self.builder.build_with(Some(self.limit))
    }
}

backends::impl_debug!(<K, V, C: fmt::Debug> WeightedBuilder { builder, limit });
