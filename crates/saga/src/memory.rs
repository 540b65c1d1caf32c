//! A saga log in the memory of this process.
//!
//! A hash of its id assigns each saga to a shard, which has a lock of its own. Each shard evicts its
//! oldest ended sagas, so the memory is bounded.

use std::{
    collections::VecDeque,
    fmt,
    hash::BuildHasher,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use backends::Result;
use hashbrown::{DefaultHashBuilder, HashTable, hash_table::Entry as Slot};
use parking_lot::Mutex;

use crate::{
    Head, ListFilter, Phase, SagaId, SagaLog,
    backend::{Append, Capability, DefaultRetention, Lease, Stored},
    store::{closed_error, taken_over_error},
};

mod stored_saga;

pub(crate) use stored_saga::StoredSaga;

const BACKEND: &str = "memory";
const SHARDS: usize = 64;
const WEEK: Duration = Duration::from_hours(7 * 24);

/// An in-memory log, for tests and for sagas that do not need to survive a restart.
///
/// Clones share the log. By default, it keeps the last 100,000 finished sagas, and an engine without a
/// [`retention`](crate::EngineBuilder::retention) removes them after a week.
///
/// ```
/// # use saga::{Call, Engine, HandlerResult, Memory, Saga, Step};
/// # async fn reserve(_: &mut u32, _: &Call) -> HandlerResult { Ok(()) }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> saga::Result<()> {
/// let log = Memory::with_capacity(1_000);
/// let engine = Engine::new(Saga::new([Step::new("reserve", reserve)]), (), log)?;
/// assert!(engine.execute("order-17", 2).await?.is_completed());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Memory(Arc<Inner>);

struct Inner {
    shards: Box<[Mutex<Shard>]>,
    hasher: DefaultHashBuilder,
    /// The number of ended sagas that each shard keeps.
    max_ended: usize,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct Shard {
    sagas: HashTable<StoredSaga>,
    /// The ended sagas, in the order in which they ended.
    ended: VecDeque<SagaId>,
}

impl Memory {
    /// Creates an empty log that keeps the last 100,000 finished sagas.
    #[must_use]
    pub fn new() -> Self {
        Self::with_capacity(100_000)
    }

    /// Creates an empty log that keeps a limited number of finished sagas with their outcomes. `ended` is the
    /// approximate limit. You can reuse the id of a finished saga only after that saga has been evicted.
    #[must_use]
    pub fn with_capacity(ended: usize) -> Self {
        Self(Arc::new(Inner {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            hasher: DefaultHashBuilder::default(),
            max_ended: ended.div_ceil(SHARDS),
            is_closed: AtomicBool::new(false),
        }))
    }

    /// Runs `operation` on the shard of a saga, under its lock. `operation` also gets the hash of the id.
    fn with_shard<R>(
        &self,
        op: &'static str,
        saga: &SagaId,
        operation: impl FnOnce(&mut Shard, u64) -> R,
    ) -> Result<R> {
        self.check_open(op)?;
        let hash = self.hash(saga);
        // The hash table uses the lowest and the highest bits, so the shard is chosen by others.
        let shard_index = (hash >> 32) as usize % SHARDS;
        let mut shard = self.0.shards[shard_index].lock();
        Ok(operation(&mut shard, hash))
    }

    fn hash(&self, saga: &SagaId) -> u64 {
        self.0.hasher.hash_one(saga)
    }

    fn check_open(&self, op: &'static str) -> Result<()> {
        if self.0.is_closed.load(Ordering::Relaxed) {
            Err(closed_error(BACKEND, op))
        } else {
            Ok(())
        }
    }
}

impl Shard {
    fn find(&mut self, hash: u64, saga: &SagaId) -> Option<&mut StoredSaga> {
        self.sagas.find_mut(hash, |stored| stored.head().saga == *saga)
    }

    fn remove(&mut self, hash: u64, saga: &SagaId) {
        if let Ok(entry) = self.sagas.find_entry(hash, |stored| stored.head().saga == *saga) {
            entry.remove();
        }
    }
}

impl SagaLog for Memory {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).default_retention(DefaultRetention::Limited(WEEK))
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        self.with_shard("begin", saga, |shard, hash| {
            let is_match = |stored: &StoredSaga| stored.head().saga == *saga;
            let rehash = |stored: &StoredSaga| self.hash(&stored.head().saga);

            match shard.sagas.entry(hash, is_match, rehash) {
                // The same first record means that this call is a repetition, which also returns `true`.
                Slot::Occupied(slot) => slot.get().began_with(record),
                Slot::Vacant(slot) => {
                    slot.insert(StoredSaga::begin(saga, lease, record, at));
                    true
                }
            }
        })
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        self.with_shard("append", saga, |shard, hash| {
            let stored = shard
                .find(hash, saga)
                .ok_or_else(|| taken_over_error(BACKEND, saga))?;
            let had_ended = stored.head().phase == Phase::Ended;
            // The stored saga refuses the append if another worker has claimed it, or if the record is not
            // the next one. Otherwise it says whether a cancellation was requested.
            let is_cancelled = stored
                .append(append)
                .ok_or_else(|| taken_over_error(BACKEND, saga))?;

            // A repeated append finds the saga ended already, and must not queue it twice.
            if stored.head().phase == Phase::Ended && !had_ended {
                shard.ended.push_back(saga.clone());
                if shard.ended.len() > self.0.max_ended
                    && let Some(oldest) = shard.ended.pop_front()
                {
                    shard.remove(self.hash(&oldest), &oldest);
                }
            }

            Ok(is_cancelled)
        })?
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        self.with_shard("claim", &head.saga, |shard, hash| {
            let stored = shard.find(hash, &head.saga)?;
            stored
                .claim(head.epoch, head.lease.until, lease)
                .then(|| stored.to_stored())
        })
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        self.with_shard("load", saga, |shard, hash| {
            shard.find(hash, saga).map(|stored| stored.to_stored())
        })
    }

    async fn list(&self, filter: ListFilter, after: Option<&SagaId>, limit: usize) -> Result<Vec<Head>> {
        self.check_open("list")?;
        let mut heads: Vec<Head> = Vec::new();

        // Ids from this one on can no longer be in the result.
        let mut cutoff: Option<SagaId> = None;
        for shard in &self.0.shards {
            for stored in &shard.lock().sagas {
                let head = stored.head();
                // The ids are compared last, because each is a separate allocation.
                if filter.matches(head) && is_between(&head.saga, after, cutoff.as_ref()) {
                    heads.push(head.clone());
                }
            }

            // Keeps only the `limit` smallest ids, so that a page takes little memory however many sagas
            // there are. Waiting for twice that many spreads the cost of the selection over many heads.
            if limit > 0 && heads.len() >= limit.saturating_mul(2) {
                let (_, greatest, _) = heads.select_nth_unstable_by(limit - 1, |a, b| a.saga.cmp(&b.saga));
                cutoff = Some(greatest.saga.clone());
                heads.truncate(limit);
            }
        }

        heads.sort_unstable_by(|a, b| a.saga.cmp(&b.saga));
        heads.truncate(limit);
        Ok(heads)
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.with_shard("cancel", saga, |shard, hash| {
            shard.find(hash, saga).is_some_and(StoredSaga::cancel)
        })
    }

    async fn forget(&self, before: u64, limit: usize) -> Result<usize> {
        self.check_open("forget")?;
        let mut forgotten = 0;
        for shard in &self.0.shards {
            let shard = &mut *shard.lock();
            // The queue is in the order in which the sagas ended, so the first one that is too recent ends
            // the search in this shard.
            while forgotten < limit
                && let Some(oldest) = shard.ended.front().cloned()
            {
                let hash = self.hash(&oldest);
                if let Some(stored) = shard.find(hash, &oldest)
                    && stored.head().changed >= before
                {
                    break;
                }

                shard.ended.pop_front();
                shard.remove(hash, &oldest);
                forgotten += 1;
            }
        }

        Ok(forgotten)
    }

    async fn health(&self) -> Result<()> {
        self.check_open("health")
    }

    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Whether `id` lies strictly between the bounds. `None` is no bound.
fn is_between(id: &SagaId, lower: Option<&SagaId>, upper: Option<&SagaId>) -> bool {
    lower.is_none_or(|lower| id > lower) && upper.is_none_or(|upper| id < upper)
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory")
            .field("keep", &(self.0.max_ended * SHARDS))
            .finish_non_exhaustive()
    }
}
