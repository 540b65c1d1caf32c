//! A bounded collection of circuits, one for each endpoint.

use std::{
    borrow::Borrow,
    collections::{HashMap, VecDeque},
    fmt::Debug,
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, PreciseClock};

use crate::{Builder, CircuitBreaker, settings::Settings, sync::Mutex};

/// A bounded collection of circuit breakers, with one for each endpoint.
///
/// When the registry is full, a new circuit evicts an idle one. A circuit is idle if you hold no clone of it, it is in
/// automatic mode, and one of these holds:
///
/// - It is closed, and its window has no failed or slow calls.
/// - It would admit a call, and was not used for longer than its longest open interval and its probe lease.
///
/// A flood of bogus endpoints therefore cannot evict the circuit of a failing one that you keep calling.
///
/// If no idle circuit is found, the new circuit is not stored, and protects its endpoint only for as long as you
/// keep it. [`not_kept`](Registry::not_kept) counts how often this happens.
///
/// ```
/// use circuit_breaker::{CircuitBreaker, Registry};
///
/// let registry: Registry = Registry::new(10_000, CircuitBreaker::builder().consecutive_failures(3))?.log_keys();
/// for _ in 0..3 {
///     let _ = registry.get("10.0.0.7:443").call(|| Err::<(), _>("refused"));
/// }
/// assert!(registry.get("10.0.0.7:443").try_acquire().is_err());
/// assert!(registry.get("10.0.0.8:443").try_acquire().is_ok());
/// # Ok::<(), circuit_breaker::Error>(())
/// ```
pub struct Registry<K = String, C = PreciseClock> {
    table: Mutex<Table<K, C>>,
    capacity: usize,
    settings: Settings,
    clock: C,
    /// Formats a key for the log. Keys need not implement `Debug`, so only `log_keys` can provide this.
    format_key: Option<fn(&K) -> Arc<str>>,
    not_kept: AtomicU64,
}

struct Table<K, C> {
    circuits: HashMap<K, CircuitBreaker<C>>,
    /// The order in which circuits are checked for removal.
    eviction_queue: VecDeque<K>,
}

impl<K> Registry<K> {
    /// Creates a registry of up to `capacity` circuits, which all use the settings in `builder`.
    ///
    /// # Errors
    ///
    /// Returns [`Config`](crate::ErrorKind::Config) if `capacity` is zero, or if [`Builder::build`] would reject
    /// the settings.
    pub fn new(capacity: usize, builder: Builder) -> Result<Self> {
        Self::with_clock(capacity, builder, PreciseClock::new())
    }
}

impl<K, C> Registry<K, C> {
    /// Like [`new`](Registry::new), but the circuits use `clock`, and the registry is generic over the clock's
    /// type. For tests, prefer [`Builder::clock`].
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`new`](Registry::new).
    #[expect(
        clippy::needless_pass_by_value,
        reason = "it consumes the builder, as `build` does"
    )]
    pub fn with_clock(capacity: usize, builder: Builder, clock: C) -> Result<Self> {
        if capacity == 0 {
            return Err(Error::new(
                ErrorKind::Config,
                "memory",
                "build",
                "a registry needs a capacity of at least one circuit",
            ));
        }

        let table = Mutex::new(Table {
            circuits: HashMap::new(),
            eviction_queue: VecDeque::new(),
        });

        Ok(Self {
            table,
            capacity,
            settings: builder.validated_settings()?,
            clock,
            format_key: None,
            not_kept: AtomicU64::new(0),
        })
    }

    /// Adds the field `key` to the log events of circuits that are created from now on, so that you can see which
    /// endpoint is failing. Do not use it if your keys contain secrets, as some URLs do.
    #[must_use]
    pub fn log_keys(self) -> Self
    where
        K: Debug,
    {
        Self {
            format_key: Some(|key| format!("{key:?}").into()),
            ..self
        }
    }

    /// Returns how many new circuits were not stored because the registry was full and found no idle circuit to
    /// evict.
    #[must_use]
    pub fn not_kept(&self) -> u64 {
        self.not_kept.load(Ordering::Relaxed)
    }

    /// Returns the number of stored circuits.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.lock().circuits.len()
    }

    /// Returns whether the registry is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<K: Hash + Eq + Clone, C: Clock + Clone> Registry<K, C> {
    /// Returns the circuit for `endpoint`, creating it if necessary. This takes a lock, so keep the circuit if you
    /// call the endpoint often.
    pub fn get<Q>(&self, endpoint: &Q) -> CircuitBreaker<C>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned<Owned = K> + ?Sized,
    {
        let mut table = self.table.lock();
        if let Some(breaker) = table.circuits.get(endpoint) {
            breaker.circuit.note_use();
            return breaker.clone();
        }

        let settings = Settings {
            key: self.format_key.map(|format| format(&endpoint.to_owned())),
            ..self.settings.clone()
        };
        let breaker = CircuitBreaker::with_settings(settings, self.clock.clone());

        let is_full = table.circuits.len() >= self.capacity;
        if is_full && !table.try_evict_one() {
            self.not_kept.fetch_add(1, Ordering::Relaxed);
            return breaker;
        }

        table.eviction_queue.push_back(endpoint.to_owned());
        table.circuits.insert(endpoint.to_owned(), breaker.clone());

        breaker
    }

    /// Returns all stored circuits with their endpoints, for example for a status page.
    #[must_use]
    pub fn circuits(&self) -> Vec<(K, CircuitBreaker<C>)> {
        let table = self.table.lock();
        table
            .circuits
            .iter()
            .map(|(endpoint, breaker)| (endpoint.clone(), breaker.clone()))
            .collect()
    }
}

impl<K: Hash + Eq, C: Clock> Table<K, C> {
    /// Removes one circuit that no caller holds and that has no relevant state, and returns whether it found
    /// one. Each call checks a few, and the next one continues from there.
    fn try_evict_one(&mut self) -> bool {
        const MAX_CHECKED: usize = 32;

        for _ in 0..MAX_CHECKED.min(self.eviction_queue.len()) {
            let Some(endpoint) = self.eviction_queue.pop_front() else {
                return false;
            };

            let is_evictable = self.circuits.get(&endpoint).is_none_or(is_unused_and_idle);
            if is_evictable {
                self.circuits.remove(&endpoint);
                return true;
            }
            // The circuit stays, and is checked again after all others.
            self.eviction_queue.push_back(endpoint);
        }

        false
    }
}

/// Whether only the registry holds `breaker`, and it is forgotten or a new circuit would behave the same.
fn is_unused_and_idle<C: Clock>(breaker: &CircuitBreaker<C>) -> bool {
    Arc::strong_count(&breaker.circuit) == 1 && (breaker.circuit.is_idle() || breaker.circuit.is_forgotten())
}

backends::impl_debug!(<K, C> Registry { len: len(), capacity, not_kept: not_kept() });
