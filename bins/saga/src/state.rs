//! The state that the workload, the final check and the report share.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use saga::{Recovered, SagaId};

use crate::{
    args::{FaultArgs, ShopArgs},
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
    pub(crate) final_state: Mutex<FinalState>,
}

/// The state after the last saga.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FinalState {
    pub(crate) totals: Totals,
    /// The sagas that coordinators took over from crashed ones.
    pub(crate) recovered: Recovered,
    /// Sagas that still run.
    pub(crate) unfinished: usize,
}
