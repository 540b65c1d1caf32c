//! [`Reserve`]: a connection that only urgent statements may use, such as those that renew leases.

use std::sync::{Arc, PoisonError};

use tokio::{sync::Semaphore, task::AbortHandle};

use super::Postgres;
use crate::Result;

/// While this exists, its pool keeps one connection for urgent statements, so that no other use of the pool holds them up.
/// A pool of fewer than four connections keeps none.
#[derive(Debug)]
pub struct Reserve {
    /// It gets its one permit once `holder` has taken one from the pool.
    pub(super) permits: Arc<Semaphore>,
    holder: AbortHandle,
}

impl Reserve {
    /// Returns the reserve of a pool, which all callers share. Needs a Tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`](crate::ErrorKind::Closed) after [`Postgres::close`].
    pub fn of(postgres: &Postgres) -> Result<Arc<Self>> {
        let pool = postgres.pool("reserve")?;
        let mut current = pool.reserve.lock().unwrap_or_else(PoisonError::into_inner);
        // A task also ends with its runtime.
        if let Some(reserve) = current.upgrade().filter(|reserve| !reserve.holder.is_finished()) {
            return Ok(reserve);
        }

        let permits = Arc::new(Semaphore::new(0));
        let (reserved, shared) = (Arc::clone(&permits), Arc::clone(&pool.permits));
        let can_spare = pool.has_connections_to_spare();
        let holder = tokio::spawn(async move {
            if can_spare && let Ok(_permit) = shared.acquire().await {
                reserved.add_permits(1);
                std::future::pending::<()>().await;
            }
        });

        let reserve = Arc::new(Self {
            permits,
            holder: holder.abort_handle(),
        });
        *current = Arc::downgrade(&reserve);
        Ok(reserve)
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        self.holder.abort();
    }
}
