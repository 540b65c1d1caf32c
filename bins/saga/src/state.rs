//! The state that the workload, the final check and the report share.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use saga::{Recovered, SagaId};

use crate::{
    args::{FaultArgs, ShopArgs},
    audit::Audit,
    coordinator::Coordinator,
    shop::Totals,
};

/// The state of a run, which the report also uses.
pub(crate) struct RunState<L> {
    pub(crate) coordinator: Coordinator<L>,
    pub(crate) shop: ShopArgs,
    pub(crate) faults: FaultArgs,
    /// The start of each order's id, which differs from those of earlier runs in the same directory.
    pub(crate) id_prefix: String,
    /// The totals before the run.
    pub(crate) initial_totals: Totals,
    /// The numbers of sagas that ended in each way while their caller waited.
    pub(crate) completed: AtomicU64,
    pub(crate) undone: AtomicU64,
    pub(crate) parked: AtomicU64,
    /// A saga whose last step was refused. The HTML report shows its history.
    pub(crate) sample_saga: Mutex<Option<SagaId>>,
    /// Only a log on a server has one.
    pub(crate) audit: Option<Audit>,
    /// The sagas that coordinators took over from crashed ones.
    pub(crate) recovered: Mutex<Recovered>,
}

/// The numbers of sagas that have ended in each way.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ended {
    pub(crate) completed: u64,
    pub(crate) undone: u64,
    pub(crate) parked: u64,
}

impl Ended {
    pub(crate) const fn total(self) -> u64 {
        self.completed + self.undone + self.parked
    }
}

impl<L> RunState<L> {
    /// The sagas that have ended so far, whichever coordinator finished them.
    pub(crate) fn ended(&self) -> Ended {
        let recovered = *self.recovered.lock();
        Ended {
            completed: self.completed.load(Ordering::Relaxed) + recovered.completed,
            undone: self.undone.load(Ordering::Relaxed) + recovered.undone,
            parked: self.parked.load(Ordering::Relaxed) + recovered.parked,
        }
    }
}

/// The state after the last saga.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FinalState {
    pub(crate) totals: Totals,
    /// Sagas that still run.
    pub(crate) unfinished: usize,
}
