//! A *target*: a simulated service that handles each request once, and refuses requests while it is down.
//!
//! The requests of each key are numbered from 1. An `Inbox` recognizes duplicates: it asks a Bloom filter
//! first, and then the exact store of handled requests.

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

use crate::messages;

/// The requests that all targets have handled.
#[derive(Debug)]
pub(crate) struct HandledLog {
    pub(crate) inbox: Inbox<HandledRequests>,
    /// For each key, the number of its last handled request; 0 if there is none.
    last: Box<[AtomicU64]>,
    out_of_order: AtomicU64,
    /// The number of requests that earlier processes have handled.
    before: u64,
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
    /// Opens the log with the requests that are in `known`. `plan` is the size of the Bloom filter.
    pub(crate) async fn open(plan: Plan, known: HandledRequests, keys: usize) -> Result<Self> {
        let mut last_numbers = vec![0_u64; keys];
        let mut out_of_order = 0;

        // The publisher of an id is its key here.
        let mut replay = |Id { publisher, sequence }| match last_numbers.get_mut(publisher as usize) {
            Some(last) if sequence == *last + 1 => *last = sequence,
            _ => out_of_order += 1,
        };
        known.each(&mut replay).await?;

        let before = last_numbers.iter().sum();
        let last = last_numbers.into_iter().map(AtomicU64::new).collect();

        Ok(Self {
            inbox: Inbox::open(plan, known).await?,
            last,
            out_of_order: out_of_order.into(),
            before,
        })
    }

    /// Number of requests that earlier processes have handled.
    pub(crate) fn handled_before(&self) -> u64 {
        self.before
    }

    /// Number of keys.
    pub(crate) fn keys(&self) -> usize {
        self.last.len()
    }

    /// Number of handled requests of a key.
    pub(crate) fn handled(&self, key: usize) -> u64 {
        self.last[key].load(Ordering::Acquire)
    }

    /// Requests that were handled out of order, or without an earlier one of their key.
    pub(crate) fn out_of_order(&self) -> u64 {
        self.out_of_order.load(Ordering::Acquire)
    }

    fn record(&self, id: Id) {
        let Some(last) = self.last.get(id.publisher as usize) else {
            return;
        };
        let before = last.swap(id.sequence, Ordering::AcqRel);
        self.out_of_order
            .fetch_add(u64::from(before + 1 != id.sequence), Ordering::Relaxed);
    }
}

impl Target for Receiver {
    async fn deliver(&self, request: &Record) -> Result<()> {
        let refusal = |kind, text: &str| Err(Error::new(kind, "target", "deliver", text));
        if self.is_down.load(Ordering::Acquire) {
            return refusal(ErrorKind::Unavailable, "the target is unavailable");
        }

        let Some(id) = messages::read(request.payload()) else {
            return refusal(ErrorKind::Invalid, "the request is incomplete");
        };

        let handle = async {
            self.handled_log.record(id);
            Ok(())
        };
        self.handled_log.inbox.once(id, handle).await.map(drop)
    }
}

impl InboxStore for HandledRequests {
    async fn contains(&self, id: Id) -> Result<bool> {
        match self {
            Self::Memory(known) => known.contains(id).await,
            Self::Disk(known) => known.contains(id).await,
        }
    }

    async fn insert(&self, id: Id) -> Result<()> {
        match self {
            Self::Memory(known) => known.insert(id).await,
            Self::Disk(known) => known.insert(id).await,
        }
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        match self {
            Self::Memory(known) => known.each(visit).await,
            Self::Disk(known) => known.each(visit).await,
        }
    }
}
