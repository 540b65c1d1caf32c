//! Notices that messages go to a former master. A replica accepts them without an error, but passes them only to
//! its own subscribers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use backends::{
    __private::redis::{RedisConnection, leave_replica},
    Error, ErrorKind, Result,
};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How often the role is checked while messages are published.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct RoleWatch {
    checked_at: Mutex<Option<Instant>>,
    is_replica: AtomicBool,
}

impl RoleWatch {
    /// Starts a check if one is due. It runs in a task, so that no publisher waits for its round trip.
    pub(super) fn after_publish(self: &Arc<Self>, connection: RedisConnection) {
        let now = Instant::now();
        let mut checked_at = self.checked_at.lock();
        if checked_at.is_some_and(|at| now < at + INTERVAL) {
            return;
        }
        *checked_at = Some(now);

        let watch = Arc::clone(self);
        tokio::spawn(async move { watch.check(&connection).await });
    }

    /// Fails while messages go to a replica. A bus that only subscribes is healthy there.
    pub(super) async fn health(&self, connection: &RedisConnection) -> Result<()> {
        if self.is_replica.load(Ordering::Relaxed) && self.check(connection).await {
            let text = "the server is a replica, so messages do not reach the subscribers of its master";
            return Err(Error::new(ErrorKind::Unavailable, "redis", "health", text));
        }
        Ok(())
    }

    async fn check(&self, connection: &RedisConnection) -> bool {
        let is_replica = leave_replica(connection).await;
        self.is_replica.store(is_replica, Ordering::Relaxed);
        is_replica
    }
}
