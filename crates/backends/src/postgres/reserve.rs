//! [`Reserve`]: a connection that the pool keeps back for the statements that take and renew leases.

use std::sync::{Arc, PoisonError, Weak};

use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

/// The permit that was taken out of the pool, once there is one. A statement locks it while it runs.
type Slot = Mutex<Option<OwnedSemaphorePermit>>;

/// A share in the reserve of a pool. The connection goes back to the pool with the last share.
#[derive(Clone)]
pub(super) struct Reserve(Arc<Slot>);

/// Finds the reserve of a pool, without keeping it alive.
#[derive(Default)]
pub(super) struct CurrentReserve(std::sync::Mutex<Weak<Slot>>);

/// The right to one of the pool's connections.
#[expect(dead_code, reason = "the fields are held until the permit is dropped")]
pub(super) enum Permit {
    Shared(OwnedSemaphorePermit),
    Reserved(OwnedMutexGuard<Option<OwnedSemaphorePermit>>),
}

impl CurrentReserve {
    pub(super) fn get(&self) -> Option<Reserve> {
        let current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        current.upgrade().map(Reserve)
    }

    pub(super) fn get_or_create(&self) -> Reserve {
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = current.upgrade().unwrap_or_default();
        *current = Arc::downgrade(&slot);
        Reserve(slot)
    }
}

impl Permit {
    /// Takes the permit of the `reserve`, or else one of `shared`. Cancel safe.
    ///
    /// The first statement fills the reserve. So it is there before any lease is, and costs nothing until then.
    pub(super) async fn acquire(shared: &Arc<Semaphore>, reserve: Option<&Reserve>) -> Option<Self> {
        let from_pool = async || Arc::clone(shared).acquire_owned().await.ok();
        let from_reserve = async {
            let mut slot = Arc::clone(&reserve?.0).lock_owned().await;
            if slot.is_none() {
                *slot = Some(from_pool().await?);
            }
            Some(slot)
        };

        tokio::select! {
            biased;
            Some(slot) = from_reserve => Some(Self::Reserved(slot)),
            permit = from_pool() => permit.map(Self::Shared),
        }
    }
}
