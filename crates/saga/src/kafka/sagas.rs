//! The sagas of a log, and how a command changes them: the same in every process.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use super::command::Command;
use crate::{Head, Phase, SagaId, Which, memory::StoredSaga};

/// The approximate size of a saga in a copy, without its id and its records.
const HEAD: u64 = 40;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sagas {
    all: BTreeMap<SagaId, Arc<StoredSaga>>,
    /// Running sagas, with the end of their lease.
    running: BTreeMap<SagaId, u64>,
    parked: BTreeSet<SagaId>,
    /// Ended sagas, with the time of their last change.
    ended: BTreeSet<(u64, SagaId)>,
    /// The approximate size of a copy of all sagas.
    bytes: u64,
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// To a begin or a cancel.
    Whether(bool),
    /// Whether a cancel was requested; `None` if the append was rejected.
    Appended(Option<bool>),
    Claimed(Option<Arc<StoredSaga>>),
    Forgotten(usize),
    /// The offset of the mark, and the sagas at that offset.
    Marked(u64, Vec<Arc<StoredSaga>>),
    /// The record has been read.
    Noted,
}

impl Sagas {
    /// Commands that do not concern sagas change nothing.
    pub(super) fn apply(&mut self, command: &Command<'_>) -> Answer {
        match command {
            Command::Begin {
                saga,
                lease,
                at,
                record,
            } => Answer::Whether(match self.all.get(saga) {
                Some(kept) => kept.began_with(record),
                None => {
                    self.insert(Arc::new(StoredSaga::begin(saga, lease, record, *at)));
                    true
                }
            }),
            Command::Append { saga, append } => {
                Answer::Appended(self.change(saga, |kept| kept.append(*append)).flatten())
            }
            Command::Claim {
                saga,
                epoch,
                until,
                lease,
            } => {
                let claimed = self.change(saga, |kept| kept.claim(*epoch, *until, lease)) == Some(true);
                Answer::Claimed(self.all.get(saga).filter(|_| claimed).cloned())
            }
            Command::Cancel { saga } => Answer::Whether(self.change(saga, StoredSaga::cancel) == Some(true)),
            Command::Forget { before, sagas } => {
                Answer::Forgotten(sagas.iter().filter(|saga| self.forget(saga, *before)).count())
            }
            Command::Mark | Command::Part { .. } | Command::Whole { .. } => Answer::Noted,
        }
    }

    /// Adds a saga in its present state.
    pub(super) fn insert(&mut self, kept: Arc<StoredSaga>) {
        let saga = kept.head().saga.clone();
        self.enter(saga.clone(), SagaList::of(&kept));
        self.bytes += size(&kept);
        self.all.insert(saga, kept);
    }

    pub(super) fn get(&self, saga: &SagaId) -> Option<&Arc<StoredSaga>> {
        self.all.get(saga)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<StoredSaga>> {
        self.all.values()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Lists sagas in the order of their ids.
    pub(super) fn list(&self, which: Which, after: Option<&SagaId>, most: usize) -> Vec<Head> {
        let behind = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let head = |saga: &SagaId| self.all.get(saga).map(|kept| kept.head().clone());

        match which {
            Which::All => self
                .all
                .range(behind)
                .take(most)
                .map(|(_, kept)| kept.head().clone())
                .collect(),
            Which::Parked => self.parked.range(behind).take(most).filter_map(head).collect(),
            Which::Due(at) => {
                let due = self.running.range(behind).filter(|(_, until)| **until <= at);
                due.take(most).filter_map(|(saga, _)| head(saga)).collect()
            }
        }
    }

    /// Returns at most `most` sagas that ended before `before`, the oldest first.
    pub(super) fn oldest(&self, before: u64, most: usize) -> Vec<SagaId> {
        let old = self.ended.iter().take_while(|(changed, _)| *changed < before);
        old.take(most).map(|(_, saga)| saga.clone()).collect()
    }

    fn change<R>(&mut self, saga: &SagaId, f: impl FnOnce(&mut StoredSaga) -> R) -> Option<R> {
        let kept = self.all.get_mut(saga)?;
        let was = SagaList::of(kept);
        let before = size(kept);
        let answer = f(Arc::make_mut(kept));
        let is = SagaList::of(kept);
        let saga = kept.head().saga.clone();

        self.bytes += size(kept) - before;
        if was != is {
            self.leave(&saga, was);
            self.enter(saga, is);
        }

        Some(answer)
    }

    fn forget(&mut self, saga: &SagaId, before: u64) -> bool {
        let Some(kept) = self.all.get(saga) else {
            return false;
        };

        let place = SagaList::of(kept);
        if !matches!(place, SagaList::Ended(changed) if changed < before) {
            return false;
        }

        self.bytes -= size(kept);
        self.leave(saga, place);
        self.all.remove(saga);
        true
    }

    fn enter(&mut self, saga: SagaId, place: SagaList) {
        match place {
            SagaList::Running(until) => _ = self.running.insert(saga, until),
            SagaList::Parked => _ = self.parked.insert(saga),
            SagaList::Ended(changed) => _ = self.ended.insert((changed, saga)),
        }
    }

    fn leave(&mut self, saga: &SagaId, place: SagaList) {
        match place {
            SagaList::Running(_) => _ = self.running.remove(saga),
            SagaList::Parked => _ = self.parked.remove(saga),
            SagaList::Ended(changed) => _ = self.ended.remove(&(changed, saga.clone())),
        }
    }
}

/// The list that contains a saga, and its key there.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SagaList {
    Running(u64),
    Parked,
    Ended(u64),
}

impl SagaList {
    fn of(kept: &StoredSaga) -> Self {
        let head = kept.head();
        match head.phase {
            Phase::Running => Self::Running(head.lease.until),
            Phase::Parked => Self::Parked,
            Phase::Ended => Self::Ended(head.changed),
        }
    }
}

fn size(kept: &StoredSaga) -> u64 {
    HEAD + kept.head().saga.as_str().len() as u64 + kept.bytes()
}
