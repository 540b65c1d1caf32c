//! Learns how many connections a mail server allows at once.
//!
//! No server announces that limit: it refuses the connection that exceeds it. While other connections work, that
//! is no failure of the server. So the limit falls to their number, and the refused mail waits for one of them.
//! After a while without a refusal, each sent mail raises the limit again.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as Line, Semaphore, SemaphorePermit},
    time::Instant,
};

use crate::{notification::Priority, preferences::MAX_WORKERS};

/// The time after a refusal in which the limit does not rise.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct ConnectionLimit {
    /// A mail has a permit while it opens or uses a connection.
    permits: Semaphore,
    /// Mails wait in two lines, in the order of their arrival. Only the first of each waits for a permit.
    critical_line: Line<()>,
    ordinary_line: Line<()>,
    state: Mutex<State>,
}

struct State {
    /// The number of all permits, whether taken or not.
    limit: usize,
    rises_at: Instant,
}

impl ConnectionLimit {
    pub(super) fn new() -> Self {
        Self {
            permits: Semaphore::new(MAX_WORKERS),
            critical_line: Line::default(),
            ordinary_line: Line::default(),
            state: Mutex::new(State {
                limit: MAX_WORKERS,
                rises_at: Instant::now(),
            }),
        }
    }

    /// Waits until a connection may be used. Critical mails go first. Cancel safe.
    pub(super) async fn acquire(&self, priority: Priority) -> Option<SemaphorePermit<'_>> {
        if priority == Priority::Critical {
            let _first = self.critical_line.lock().await;
            return self.permits.acquire().await.ok();
        }

        let _first = self.ordinary_line.lock().await;
        loop {
            let permit = self.permits.acquire().await.ok()?;
            if self.critical_line.try_lock().is_ok() {
                return Some(permit);
            }

            // Pass the permit on to the critical mails, and wait until they have theirs.
            drop(permit);
            drop(self.critical_line.lock().await);
        }
    }

    /// Lowers the limit to the number of other connections, of which `idle` are in the pool, after the server
    /// has refused the one with this `permit`. Returns `false` if there is no other: then the server has failed.
    pub(super) fn lower(&self, permit: SemaphorePermit<'_>, idle: usize) -> bool {
        let mut state = self.state.lock();
        let available = self.permits.available_permits();
        let unused = available.saturating_sub(idle);
        if state.limit - unused <= 1 {
            return false;
        }

        permit.forget();
        state.limit -= 1 + self.permits.forget_permits(unused);
        state.rises_at = Instant::now() + PROBE_INTERVAL;
        true
    }

    /// Notes that a mail was sent.
    pub(super) fn raise(&self) {
        let mut state = self.state.lock();
        if state.limit < MAX_WORKERS && Instant::now() >= state.rises_at {
            state.limit += 1;
            self.permits.add_permits(1);
        }
    }
}
