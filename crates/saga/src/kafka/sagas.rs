//! The sagas of a log, and how a command changes them: the same in every process.
//!
//! This is the replicated state machine of `KafkaLog`. Besides all sagas by id, it keeps a list for each
//! phase, so that listing and forgetting need no scan.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use super::command::Command;
use crate::{Head, ListFilter, Phase, SagaId, memory::StoredSaga};

/// The approximate size of a saga in a snapshot, without its id and its records.
const HEAD_BYTES: u64 = 40;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sagas {
    all: BTreeMap<SagaId, Arc<StoredSaga>>,
    /// Running sagas, with the end of their lease.
    running: BTreeMap<SagaId, u64>,
    parked: BTreeSet<SagaId>,
    /// Ended sagas, with the time of their last change.
    ended: BTreeSet<(u64, SagaId)>,
    /// The approximate size of a snapshot of all sagas.
    snapshot_bytes: u64,
}

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Response {
    /// For a begin, whether the saga has begun with this record. For a cancel, whether the saga is running.
    Flag(bool),
    /// Whether a cancel was requested; `None` if the append was rejected.
    Appended(Option<bool>),
    /// The saga after the claim; `None` if the claim was rejected.
    Claimed(Option<Arc<StoredSaga>>),
    /// The number of sagas that were removed.
    Forgotten(usize),
    /// The offset of the mark, and the sagas at that offset.
    Marked(u64, Vec<Arc<StoredSaga>>),
    /// The record has been read.
    Ack,
}

impl Sagas {
    /// Applies a command, and returns its response. The commands of compaction change nothing here.
    pub(super) fn apply(&mut self, command: &Command<'_>) -> Response {
        match command {
            Command::Begin {
                saga,
                lease,
                at,
                record,
            } => {
                // A begin with the same first record is a repetition, and succeeds again.
                if let Some(existing) = self.all.get(saga) {
                    return Response::Flag(existing.began_with(record));
                }

                self.insert(Arc::new(StoredSaga::begin(saga, lease, record, *at)));
                Response::Flag(true)
            }
            Command::Append { saga, append } => {
                // A missing saga rejects the append, too.
                let is_cancelled = self.update(saga, |stored| stored.append(*append)).flatten();
                Response::Appended(is_cancelled)
            }
            Command::Claim {
                saga,
                epoch,
                until,
                lease,
            } => match self.update(saga, |stored| stored.claim(*epoch, *until, lease)) {
                Some(true) => Response::Claimed(self.all.get(saga).cloned()),
                Some(false) | None => Response::Claimed(None),
            },
            Command::Cancel { saga } => {
                let is_running = self.update(saga, StoredSaga::cancel).unwrap_or(false);
                Response::Flag(is_running)
            }
            Command::Forget { before, sagas } => {
                let mut forgotten = 0;
                for saga in sagas {
                    if self.forget(saga, *before) {
                        forgotten += 1;
                    }
                }
                Response::Forgotten(forgotten)
            }
            // These commands write a snapshot: they mark its offset, carry its parts, and declare it
            // complete.
            Command::Mark | Command::Part { .. } | Command::Complete { .. } => Response::Ack,
        }
    }

    /// Adds a saga in its present state.
    pub(super) fn insert(&mut self, stored: Arc<StoredSaga>) {
        let saga = stored.head().saga.clone();
        self.add_to_list(saga.clone(), SagaList::of(&stored));
        self.snapshot_bytes += size_in_snapshot(&stored);
        self.all.insert(saga, stored);
    }

    pub(super) fn get(&self, saga: &SagaId) -> Option<&Arc<StoredSaga>> {
        self.all.get(saga)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<StoredSaga>> {
        self.all.values()
    }

    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    /// Lists sagas in the order of their ids.
    pub(super) fn list(&self, filter: ListFilter, after: Option<&SagaId>, limit: usize) -> Vec<Head> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let head = |saga: &SagaId| self.all.get(saga).map(|stored| stored.head().clone());

        match filter {
            ListFilter::All => self
                .all
                .range(range)
                .take(limit)
                .map(|(_, stored)| stored.head().clone())
                .collect(),
            ListFilter::Parked => self.parked.range(range).take(limit).filter_map(head).collect(),
            ListFilter::Due(at) => {
                let due = self.running.range(range).filter(|(_, until)| **until <= at);
                due.take(limit).filter_map(|(saga, _)| head(saga)).collect()
            }
        }
    }

    /// Returns at most `limit` sagas that ended before `before`, the oldest first.
    pub(super) fn ended_before(&self, before: u64, limit: usize) -> Vec<SagaId> {
        let old = self.ended.iter().take_while(|(changed, _)| *changed < before);
        old.take(limit).map(|(_, saga)| saga.clone()).collect()
    }

    /// Applies `change` to a saga, and updates the lists and the size. Returns `None` if there is no such
    /// saga.
    fn update<R>(&mut self, saga: &SagaId, change: impl FnOnce(&mut StoredSaga) -> R) -> Option<R> {
        let stored = self.all.get_mut(saga)?;
        let old_list = SagaList::of(stored);
        let old_size = size_in_snapshot(stored);
        // The saga is copied if it is shared, so a snapshot or a response keeps the state that it has.
        let response = change(Arc::make_mut(stored));
        let new_list = SagaList::of(stored);
        let saga = stored.head().saga.clone();

        // Records are only ever added to a saga, so the difference is not negative.
        self.snapshot_bytes += size_in_snapshot(stored) - old_size;
        if old_list != new_list {
            self.remove_from_list(&saga, old_list);
            self.add_to_list(saga, new_list);
        }

        Some(response)
    }

    /// Removes the saga if it ended before `before`. Returns whether it did.
    fn forget(&mut self, saga: &SagaId, before: u64) -> bool {
        let Some(stored) = self.all.get(saga) else {
            return false;
        };

        let list = SagaList::of(stored);
        if !matches!(list, SagaList::Ended(changed) if changed < before) {
            return false;
        }

        self.snapshot_bytes -= size_in_snapshot(stored);
        self.remove_from_list(saga, list);
        self.all.remove(saga);
        true
    }

    fn add_to_list(&mut self, saga: SagaId, list: SagaList) {
        match list {
            SagaList::Running(until) => _ = self.running.insert(saga, until),
            SagaList::Parked => _ = self.parked.insert(saga),
            SagaList::Ended(changed) => _ = self.ended.insert((changed, saga)),
        }
    }

    fn remove_from_list(&mut self, saga: &SagaId, list: SagaList) {
        match list {
            SagaList::Running(_) => _ = self.running.remove(saga),
            SagaList::Parked => _ = self.parked.remove(saga),
            SagaList::Ended(changed) => _ = self.ended.remove(&(changed, saga.clone())),
        }
    }
}

/// The list that contains a saga, with the end of its lease if it runs, or the time of its last change if it
/// has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SagaList {
    Running(u64),
    Parked,
    Ended(u64),
}

impl SagaList {
    fn of(stored: &StoredSaga) -> Self {
        let head = stored.head();
        match head.phase {
            Phase::Running => Self::Running(head.lease.until),
            Phase::Parked => Self::Parked,
            Phase::Ended => Self::Ended(head.changed),
        }
    }
}

fn size_in_snapshot(stored: &StoredSaga) -> u64 {
    HEAD_BYTES + stored.head().saga.as_str().len() as u64 + stored.size_in_bytes()
}
