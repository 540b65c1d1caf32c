//! Counts the open connections of a server, and makes room for a new one when there are too many.
//!
//! A connection is *waiting* while it is the client's turn: before a request, and while its body is late.
//! Otherwise it is *busy*, as event streams and WebSockets always are. Only waiting connections are evicted.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

use super::log::{SERVER_TARGET, Throttle};

/// How long a new connection waits for the task of an evicted one to close it.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The open connections of a server.
pub(super) struct Connections {
    max: usize,
    /// One permit for each connection that may still be opened.
    permits: Arc<Semaphore>,
    by_id: Mutex<HashMap<u64, Arc<Connection>>>,
    overload_log: Throttle,
}

/// The state of an open connection.
pub(super) struct Connection {
    /// `None` while it is busy.
    waiting_since: Mutex<Option<Instant>>,
    eviction: Notify,
}

/// Counts a connection as open. It is kept with the socket, and dropped with it.
pub(super) struct Slot {
    id: u64,
    pub(super) connection: Arc<Connection>,
    connections: Arc<Connections>,
    _permit: OwnedSemaphorePermit,
}

impl Connections {
    pub(super) fn new(max: usize) -> Self {
        Self {
            max,
            permits: Arc::new(Semaphore::new(max)),
            by_id: Mutex::default(),
            overload_log: Throttle::default(),
        }
    }

    /// Registers a new connection under an unused `id`. Returns `None` if the server is full of busy ones.
    pub(super) async fn admit(self: &Arc<Self>, id: u64) -> Option<Slot> {
        let permit = match Arc::clone(&self.permits).try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => self.evict_for_permit().await?,
        };

        let connection = Arc::new(Connection {
            waiting_since: Mutex::new(Some(Instant::now())),
            eviction: Notify::new(),
        });
        self.by_id.lock().insert(id, Arc::clone(&connection));

        Some(Slot {
            id,
            connection,
            connections: Arc::clone(self),
            _permit: permit,
        })
    }

    /// Tells the task of the connection that has waited longest to close it. Returns whether there was one.
    pub(super) fn evict(&self) -> bool {
        let by_id = self.by_id.lock();
        let waiting = by_id.values().filter_map(|connection| {
            let waiting_since = (*connection.waiting_since.lock())?;
            Some((waiting_since, connection))
        });
        let Some((_, oldest)) = waiting.min_by_key(|(waiting_since, _)| *waiting_since) else {
            return false;
        };

        oldest.eviction.notify_one();
        true
    }

    /// Evicts a connection, and waits for its permit. `None` if none waits for its client, or it is not
    /// closed in time.
    async fn evict_for_permit(&self) -> Option<OwnedSemaphorePermit> {
        // `overload_log` limits how often this warning is logged. `connections` is how many have found the
        // server full since the last warning.
        if let Some(connections) = self.overload_log.record_event() {
            tracing::warn!(
                target: SERVER_TARGET,
                connections,
                "too many connections: {} are open; closing idle connections to make room, and rejecting new connections if none is idle",
                self.max
            );
        }

        let has_evicted = self.evict();
        if !has_evicted {
            return None;
        }

        let permit = Arc::clone(&self.permits).acquire_owned();
        match timeout(EVICTION_TIMEOUT, permit).await {
            Ok(Ok(permit)) => Some(permit),
            _ => None,
        }
    }
}

impl Connection {
    pub(super) fn set_waiting(&self) {
        *self.waiting_since.lock() = Some(Instant::now());
    }

    pub(super) fn set_busy(&self) {
        *self.waiting_since.lock() = None;
    }

    /// Completes when the connection has to be closed for a new one.
    pub(super) async fn evicted(&self) {
        self.eviction.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.connections.by_id.lock().remove(&self.id);
    }
}
