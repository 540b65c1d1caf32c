//! Lets concurrent misses of a key share one load, which is called a *flight* (as in "single flight").
//!
//! The first caller becomes the *leader* and loads the row. Later ones are *followers* and wait for its
//! result.
//!
//! A follower must not get a value that was read before it arrived, because a write may have finished in
//! between. The leader therefore counts a *step* before each read. A follower accepts a value only if its
//! step began after the follower joined, and otherwise tries again. For example, one that joins during step 2
//! accepts a value from step 3, but not that from step 2.
//!
//! Every later flight of the key began after the follower's [`Arrival`], so it accepts all of their steps. It
//! therefore waits for two loads at most, however often the key is written.

use std::{
    any::Any,
    cell::Cell,
    hash::{BuildHasher, Hash},
    ops::Range,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    thread,
};

use backends::Error;
use hashbrown::{DefaultHashBuilder, HashMap, hash_map::EntryRef};
use tokio::{sync::Notify, time::Instant};

use crate::sync::Mutex;

/// The loads in progress, by key.
pub(crate) struct Flights<K, V> {
    /// Each shard has its own reference count, so that threads do not all write to one.
    shards: Box<[Arc<Shard<K, V>>]>,
    hasher: DefaultHashBuilder,
}

type Shard<K, V> = Mutex<HashMap<K, Arc<Flight<V>>>>;

/// What the followers of a load share with its leader.
#[derive(Debug)]
pub(crate) struct Flight<V> {
    /// Unique in this process.
    id: u64,
    /// Whether its leader has already waited in vain for another load of the key.
    is_retry: bool,
    /// The number of steps that have begun.
    steps: AtomicU64,
    progress: Mutex<Progress<V>>,
    /// Wakes the followers when there is a result.
    finished: Notify,
}

/// The progress of a flight.
#[derive(Debug)]
struct Progress<V> {
    /// The time from which callers no longer wait for this flight. `None` if the load has a timeout of its
    /// own.
    deadline: Option<Instant>,
    /// When the most recent caller among the followers arrived.
    latest_arrival: Option<Instant>,
    result: Option<FlightResult<V>>,
}

/// A numbered step of a flight, begun before a read. The result of that read is current for every caller that
/// joined before the step began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step(u64);

pub(crate) const FIRST_STEP: Step = Step(1);

/// The result of a flight for its followers.
#[derive(Clone, Debug)]
pub(crate) enum FlightResult<V> {
    /// The value that was read in a step. A write may have finished since then, so followers that joined
    /// after the step began must try again.
    Value(Option<V>, Step),
    /// The load failed.
    Failed(Error),
    /// The load of a caller failed, with an error of the caller's type if that can be shared.
    CallerFailed(Option<AnyError>),
    /// The load panicked.
    Panicked,
    /// Nothing was loaded. Followers must try again.
    Retry,
}

impl<V> FlightResult<V> {
    /// Returns the result of a leader that is dropped before it has finished.
    pub(crate) fn unfinished() -> Self {
        if thread::panicking() {
            Self::Panicked
        } else {
            Self::Retry
        }
    }
}

pub(crate) type AnyError = Arc<dyn Any + Send + Sync>;

/// How a caller found its key when it first had to wait. It keeps this for all flights that it joins.
#[derive(Clone, Copy, Default)]
pub(crate) struct Arrival(Option<FirstJoin>);

#[derive(Clone, Copy)]
struct FirstJoin {
    flight_id: u64,
    /// The number of steps that had begun.
    steps: u64,
    /// `None` for flights without deadlines.
    time: Option<Instant>,
}

impl Arrival {
    /// Returns whether the caller has followed a flight.
    pub(crate) const fn has_waited(&self) -> bool {
        self.0.is_some()
    }
}

/// The role of a caller in a flight.
pub(crate) enum Role<L, V> {
    Leader(L),
    Follower(Follower<V>),
}

/// The caller that loads. If this is dropped before it [finishes](Leader::finish), its followers are
/// released.
pub(crate) struct Leader<K: Eq + Hash, V> {
    shard: Arc<Shard<K, V>>,
    key: K,
    flight: Arc<Flight<V>>,
    has_left_shard: bool,
}

/// A caller that waits for the load.
pub(crate) struct Follower<V> {
    flight: Arc<Flight<V>>,
    /// The number of steps that had begun when the caller arrived.
    steps_before_arrival: u64,
    arrived_at: Option<Instant>,
}

impl<K: Clone + Eq + Hash, V: Clone> Flights<K, V> {
    pub(crate) fn new() -> Self {
        // Eight shards for each CPU. A power of two lets `shard` select one by a mask.
        let cpus = thread::available_parallelism().map_or(4, usize::from);
        let shard_count = (cpus * 8).next_power_of_two();
        let shards = (0..shard_count).map(|_| Arc::default()).collect();
        Self {
            shards,
            hasher: DefaultHashBuilder::default(),
        }
    }

    /// Joins the flight for `key`, or begins one. `period.start` is the current time, and `period.end` the
    /// deadline for a new flight. An existing flight whose own deadline has passed is replaced. Without a
    /// `period`, deadlines are ignored.
    pub(crate) fn join(
        &self,
        key: &K,
        arrival: &mut Arrival,
        period: Option<&Range<Instant>>,
    ) -> Role<Leader<K, V>, V> {
        let shard = self.shard(key);
        let mut flights = shard.lock();

        let current = flights.get(key);
        if let Some(follower) = current.and_then(|flight| flight.follow(arrival, period)) {
            return Role::Follower(follower);
        }

        let replaces_overdue = current.is_some();
        let leader = Leader::new(shard, key, period.map(|period| period.end), replaces_overdue);
        flights.insert(key.clone(), Arc::clone(&leader.flight));
        Role::Leader(leader)
    }

    /// Begins a flight that no caller can join, beside the current one of `key`.
    #[cfg(feature = "redis")]
    pub(crate) fn begin_detached(&self, key: &K) -> Leader<K, V> {
        Leader::new(self.shard(key), key, None, true)
    }

    /// Returns whether a load of `key` is in progress.
    pub(crate) fn is_loading(&self, key: &K) -> bool {
        self.shard(key).lock().contains_key(key)
    }

    /// Prevents further callers from joining the current flight. Writes call this, so that later reads do not
    /// wait for a load that began before them.
    pub(crate) fn detach(&self, key: &K) {
        self.shard(key).lock().remove(key);
    }

    /// Prevents further callers from joining any of the current flights.
    #[cfg(feature = "redis")]
    pub(crate) fn detach_all(&self) {
        for shard in &self.shards {
            shard.lock().clear();
        }
    }

    fn shard(&self, key: &K) -> &Arc<Shard<K, V>> {
        // The high bits of the hash select the shard; hash tables use the low ones for their buckets.
        let high_bits = (self.hasher.hash_one(key) >> 32) as usize;
        let mask = self.shards.len() - 1;
        &self.shards[high_bits & mask]
    }
}

impl<V> Flight<V> {
    #[inline]
    fn new(id: u64, deadline: Option<Instant>, is_retry: bool) -> Arc<Self> {
        Arc::new(Self {
            id,
            is_retry,
            steps: AtomicU64::new(0),
            progress: Mutex::new(Progress {
                deadline,
                latest_arrival: None,
                result: None,
            }),
            finished: Notify::new(),
        })
    }

    /// Creates the flight of a load that has begun without one, and is in its [`FIRST_STEP`].
    pub(crate) fn of_running_load(id: u64, deadline: Instant) -> Arc<Self> {
        let flight = Self::new(id, Some(deadline), false);
        flight.begin_step();
        flight
    }

    /// Begins a step. Call this before a read. Steps count from 1.
    pub(crate) fn begin_step(&self) -> Step {
        Step(self.steps.fetch_add(1, SeqCst) + 1)
    }

    /// Passes a result to the followers, unless there are none or they have one. The flight must have left its shard,
    /// so that all other references belong to followers.
    pub(crate) fn finish(self: &Arc<Self>, result: impl FnOnce() -> FlightResult<V>) {
        if Arc::strong_count(self) > 1 {
            self.progress.lock().result.get_or_insert_with(result);
            self.finished.notify_waiters();
        }
    }

    /// Adds a follower, unless the deadline has passed at the start of `period`.
    pub(crate) fn follow(
        self: &Arc<Self>,
        arrival: &mut Arrival,
        period: Option<&Range<Instant>>,
    ) -> Option<Follower<V>> {
        let now = period.map(|period| period.start);
        let is_overdue = now.is_some_and(|now| self.progress.lock().deadline.is_some_and(|end| now >= end));
        (!is_overdue).then(|| self.add_follower(arrival, now))
    }

    /// Adds a follower. Call this under the lock of the shard that has the flight.
    fn add_follower(self: &Arc<Self>, arrival: &mut Arrival, now: Option<Instant>) -> Follower<V> {
        let first = *arrival.0.get_or_insert_with(|| FirstJoin {
            flight_id: self.id,
            steps: self.steps.load(SeqCst),
            time: now,
        });

        let mut progress = self.progress.lock();
        progress.latest_arrival = progress.latest_arrival.max(first.time);

        Follower {
            flight: Arc::clone(self),
            steps_before_arrival: if first.flight_id == self.id {
                first.steps
            } else {
                0
            },
            arrived_at: first.time,
        }
    }
}

impl<K: Eq + Hash, V> Leader<K, V> {
    #[inline]
    fn new(shard: &Arc<Shard<K, V>>, key: &K, deadline: Option<Instant>, is_retry: bool) -> Self
    where
        K: Clone,
    {
        Self {
            shard: Arc::clone(shard),
            key: key.clone(),
            flight: Flight::new(next_id(), deadline, is_retry),
            has_left_shard: false,
        }
    }

    /// Returns a follower, for a caller that passes the flight on to a task before its first step.
    #[cfg(feature = "redis")]
    pub(crate) fn follow(&self) -> Follower<V> {
        self.flight.add_follower(&mut Arrival::default(), None)
    }

    /// Returns whether the caller has already waited in vain for another load of the key.
    pub(crate) fn is_retry(&self) -> bool {
        self.flight.is_retry
    }

    /// Lets callers wait for the flight until `deadline`, if it has a deadline at all.
    pub(crate) fn postpone_deadline(&self, deadline: Instant) {
        if let Some(current) = &mut self.flight.progress.lock().deadline {
            *current = deadline;
        }
    }

    /// Returns the key that is loaded.
    pub(crate) const fn key(&self) -> &K {
        &self.key
    }

    /// Returns the id of the flight, for [`deadlock`](crate::deadlock).
    pub(crate) fn flight_id(&self) -> u64 {
        self.flight.id
    }

    /// Begins a step. Call this before a read. Steps count from 1.
    pub(crate) fn begin_step(&self) -> Step {
        self.flight.begin_step()
    }

    /// Ends the flight, and passes a result to its followers, if it has any.
    pub(crate) fn finish(&mut self, result: impl FnOnce() -> FlightResult<V>) {
        // If the flight was detached, another one may have replaced it.
        if !std::mem::replace(&mut self.has_left_shard, true)
            && let EntryRef::Occupied(entry) = self.shard.lock().entry_ref(&self.key)
            && Arc::ptr_eq(entry.get(), &self.flight)
        {
            entry.remove();
        }
        self.flight.finish(result);
    }
}

impl<K: Eq + Hash, V> Drop for Leader<K, V> {
    fn drop(&mut self) {
        self.finish(FlightResult::unfinished);
    }
}

/// Returns an id that no other flight of this process has. Each thread reserves a block of ids, so that
/// threads seldom write to the shared counter.
#[inline]
pub(crate) fn next_id() -> u64 {
    const BLOCK: u64 = 1 << 16;
    static NEXT_BLOCK: AtomicU64 = AtomicU64::new(0);

    thread_local! {
        static NEXT: Cell<u64> = const { Cell::new(0) };
    }

    let mut id = NEXT.get();
    // The thread has no block yet, or has used it up.
    if id.is_multiple_of(BLOCK) {
        id = NEXT_BLOCK.fetch_add(BLOCK, Relaxed);
    }

    NEXT.set(id + 1);
    id
}

impl<V: Clone> Follower<V> {
    /// Returns the id of the flight, for [`deadlock`](crate::deadlock).
    pub(crate) fn flight_id(&self) -> u64 {
        self.flight.id
    }

    /// Returns the time from which callers no longer wait for the flight.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.flight.progress.lock().deadline
    }

    /// Waits for the end of the flight. Returns its result, or `Retry` if that is too old for this follower.
    /// Cancel-safe.
    ///
    /// This yields to the runtime only if it `may_yield`. A runtime cannot resume a caller that blocks its thread.
    pub(crate) async fn wait(self, may_yield: bool) -> FlightResult<V> {
        // Created before the check, so that no result is missed in between.
        let finished = self.flight.finished.notified();
        if let Some(flight_result) = self.result() {
            return flight_result;
        }

        finished.await;
        let flight_result = self.result().unwrap_or(FlightResult::Retry);

        // The most recent caller should lead the next flight. The earliest one is about to reach its own
        // timeout, and would be dropped with its load, as would each one after it.
        let is_latest = self.arrived_at >= self.flight.progress.lock().latest_arrival;
        if may_yield && !is_latest && !matches!(flight_result, FlightResult::Value(..)) {
            tokio::task::yield_now().await;
        }

        flight_result
    }

    /// Returns the result, or `None` while the flight runs. A value from a step that began before this
    /// follower arrived becomes `Retry`.
    fn result(&self) -> Option<FlightResult<V>> {
        match &self.flight.progress.lock().result {
            Some(FlightResult::Value(_, Step(step))) if self.steps_before_arrival >= *step => {
                Some(FlightResult::Retry)
            }
            flight_result => flight_result.clone(),
        }
    }
}
