//! A target, which handles each request once while it is available.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use filters::Plan;
use streams::{
    DiskLedger, Error, ErrorKind, Inbox, Record, Result,
    handoff::Target,
    inbox::{Handled, Id, Sequences},
};

use crate::messages;

/// The requests that all targets have handled.
#[derive(Debug)]
pub(crate) struct Register {
    pub(crate) inbox: Inbox<HandledRequests>,
    /// The number of the last request of each key.
    last: Box<[AtomicU64]>,
    misplaced: AtomicU64,
    before: u64,
}

/// The exact store of handled requests.
#[derive(Debug)]
pub(crate) enum HandledRequests {
    Memory(Sequences),
    /// The row also represents the effect of handling a request.
    Disk(DiskLedger),
}

#[derive(Clone, Debug)]
pub(crate) struct Receiver {
    pub(crate) register: Arc<Register>,
    pub(crate) is_away: Arc<AtomicBool>,
}

impl Register {
    /// Opens the register with the requests that are in `known`.
    pub(crate) async fn open(plan: Plan, known: HandledRequests, keys: usize) -> Result<Self> {
        let last: Box<[AtomicU64]> = (0..keys).map(|_| AtomicU64::new(0)).collect();
        let mut last_of = vec![0_u64; keys];

        let mut misplaced = 0;
        let mut note = |Id { publisher, sequence }| match last_of.get_mut(publisher as usize) {
            Some(last) if sequence == *last + 1 => *last = sequence,
            _ => misplaced += 1,
        };

        known.each(&mut note).await?;
        let before = last_of.iter().sum();
        last.iter()
            .zip(last_of)
            .for_each(|(last, number)| last.store(number, Ordering::Release));

        Ok(Self {
            inbox: Inbox::open(plan, known).await?,
            last,
            misplaced: misplaced.into(),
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
    pub(crate) fn misplaced(&self) -> u64 {
        self.misplaced.load(Ordering::Acquire)
    }

    fn note(&self, id: Id) {
        let Some(last) = self.last.get(id.publisher as usize) else {
            return;
        };
        let before = last.swap(id.sequence, Ordering::AcqRel);
        self.misplaced
            .fetch_add(u64::from(before + 1 != id.sequence), Ordering::Relaxed);
    }
}

impl Target for Receiver {
    async fn deliver(&self, request: &Record) -> Result<()> {
        let refusal = |kind, text: &str| Err(Error::new(kind, "target", "deliver", text));
        if self.is_away.load(Ordering::Acquire) {
            return refusal(ErrorKind::Unavailable, "the target is unavailable");
        }

        let Some(id) = messages::read(request.payload()) else {
            return refusal(ErrorKind::Invalid, "the request is incomplete");
        };

        let handle = async {
            self.register.note(id);
            Ok(())
        };
        self.register.inbox.once(id, handle).await.map(drop)
    }
}

impl Handled for HandledRequests {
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

    async fn each(&self, tell: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        match self {
            Self::Memory(known) => known.each(tell).await,
            Self::Disk(known) => known.each(tell).await,
        }
    }
}
