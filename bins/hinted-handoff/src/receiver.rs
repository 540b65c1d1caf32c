//! A *target*: a simulated service that handles each request once, and refuses requests while it is down.
//!
//! The requests of each key are numbered from 1. An `Inbox` recognizes duplicates: it asks a Bloom filter
//! first, and then the exact store of handled requests.

use bench::Transit;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use filters::Plan;
use streams::{
    DiskLedger, Error, ErrorKind, Inbox, Record, Result,
    handoff::Target,
    inbox::{Id, InboxStore, Sequences},
};

use crate::{Args, messages, transit::is_timed};

/// The requests that all targets have handled.
#[derive(Debug)]
pub(crate) struct HandledLog {
    pub(crate) inbox: Inbox<HandledRequests>,
    pub(crate) transit: Transit<Id>,
    /// One request in this many is timed.
    pub(crate) sample_every: u64,
    /// For each key, the sequence number of its last handled request; 0 if there is none.
    last_sequences: Box<[AtomicU64]>,
    out_of_order: AtomicU64,
    /// The number of requests that earlier processes have handled.
    handled_before: u64,
}

/// The exact store of handled requests.
#[derive(Debug)]
pub(crate) enum HandledRequests {
    Memory(Sequences),
    /// Survives a kill. Writing the row of a request stands for its effect.
    Disk(DiskLedger),
}

/// One target.
#[derive(Clone, Debug)]
pub(crate) struct Receiver {
    pub(crate) handled_log: Arc<HandledLog>,
    pub(crate) is_down: Arc<AtomicBool>,
}

impl HandledLog {
    /// Opens the log with the requests that are in `store`. `plan` is the size of the Bloom filter.
    pub(crate) async fn open(plan: Plan, store: HandledRequests, args: &Args) -> anyhow::Result<Self> {
        let mut last_sequences = vec![0_u64; args.keys];
        let mut out_of_order = 0;

        // Check the order of the stored requests. The `publisher` of an id is the key of its request.
        let mut check_order = |id: Id| match last_sequences.get_mut(id.publisher as usize) {
            Some(last) if id.sequence == *last + 1 => *last = id.sequence,
            _ => out_of_order += 1,
        };
        store.each(&mut check_order).await?;

        Ok(Self {
            inbox: Inbox::open_exclusive(plan, store).await?,
            // The limit on waiting hints bounds the requests that are under way.
            transit: Transit::new(usize::MAX),
            sample_every: args.sample_every(),
            // Requests are numbered from 1, so the last number of a key is also the count of its requests.
            handled_before: last_sequences.iter().sum(),
            last_sequences: last_sequences.into_iter().map(AtomicU64::new).collect(),
            out_of_order: AtomicU64::new(out_of_order),
        })
    }

    /// Number of requests that earlier processes have handled.
    pub(crate) fn handled_before(&self) -> u64 {
        self.handled_before
    }

    /// Number of keys.
    pub(crate) fn keys(&self) -> usize {
        self.last_sequences.len()
    }

    /// Number of handled requests of a key.
    pub(crate) fn handled(&self, key: usize) -> u64 {
        self.last_sequences[key].load(Ordering::Acquire)
    }

    /// Number of handled requests of all keys.
    pub(crate) fn total_handled(&self) -> u64 {
        (0..self.keys()).map(|key| self.handled(key)).sum()
    }

    /// Requests that were handled out of order, or without an earlier one of their key.
    pub(crate) fn out_of_order(&self) -> u64 {
        self.out_of_order.load(Ordering::Acquire)
    }

    /// Records a request that is no duplicate, and checks that it follows the last one of its key.
    fn record(&self, id: Id) {
        let Some(last) = self.last_sequences.get(id.publisher as usize) else {
            return;
        };

        if is_timed(id, self.sample_every) {
            self.transit.end(&id);
        }

        let previous = last.swap(id.sequence, Ordering::AcqRel);
        if id.sequence != previous + 1 {
            self.out_of_order.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Target for Receiver {
    async fn deliver(&self, request: &Record) -> Result<()> {
        if self.is_down.load(Ordering::Acquire) {
            return Err(refusal(ErrorKind::Unavailable, "the target is unavailable"));
        }

        let Some(id) = messages::id(request.payload()) else {
            return Err(refusal(ErrorKind::Invalid, "the request is incomplete"));
        };

        // The inbox runs this only if it has not seen the id.
        let handle = async {
            self.handled_log.record(id);
            Ok(())
        };
        // A duplicate succeeds too, so that its sender stops repeating it.
        self.handled_log.inbox.once(id, handle).await.map(drop)
    }
}

impl InboxStore for HandledRequests {
    async fn contains(&self, id: Id) -> Result<bool> {
        match self {
            Self::Memory(store) => store.contains(id).await,
            Self::Disk(store) => store.contains(id).await,
        }
    }

    async fn insert(&self, id: Id) -> Result<()> {
        match self {
            Self::Memory(store) => store.insert(id).await,
            Self::Disk(store) => store.insert(id).await,
        }
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        match self {
            Self::Memory(store) => store.each(visit).await,
            Self::Disk(store) => store.each(visit).await,
        }
    }
}

fn refusal(kind: ErrorKind, text: &str) -> Error {
    Error::new(kind, "target", "deliver", text)
}
