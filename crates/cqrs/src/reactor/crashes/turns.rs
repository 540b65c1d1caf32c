//! Keeps the calls of suspects apart from other calls, so that a crash is attributed to the right event.
//!
//! A crash ends all reactors of a process, so they share these locks. The Tokio runtime stands for the process, because tests
//! run many independent programs in one.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::{
    runtime::{Handle, Id},
    sync::{Mutex as AsyncMutex, RwLock},
};

#[derive(Default)]
pub(super) struct Turns {
    /// The call of a suspect holds this from its start to its end.
    pub(super) suspects: AsyncMutex<()>,
    /// Each call holds this for its first seconds, and that of a suspect holds it exclusively. Holding it for longer would let
    /// calls that hang stop all others.
    pub(super) starting: RwLock<()>,
}

impl Turns {
    /// Returns the locks of the current runtime.
    pub(super) fn current() -> Arc<Self> {
        static ALL: Mutex<Vec<(Id, Weak<Turns>)>> = Mutex::new(Vec::new());

        let runtime = Handle::current().id();
        let mut all = ALL.lock();
        all.retain(|(_, turns)| turns.strong_count() > 0);

        let mut own = all.iter().filter(|(id, _)| *id == runtime);
        own.find_map(|(_, turns)| turns.upgrade()).unwrap_or_else(|| {
            let turns = Arc::default();
            all.push((runtime, Arc::downgrade(&turns)));
            turns
        })
    }
}
