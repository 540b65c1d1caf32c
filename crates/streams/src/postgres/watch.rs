//! What a member has to know about its server: whether it is still the same, and whether its clean-up works.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result, Retry, tokio_postgres_0_7::column};
use parking_lot::Mutex;

use super::{BACKEND, Inner};

/// An SQL expression for the start time of the server, in microseconds. It changes with every restart and
/// every failover.
pub(super) const SERVER_START_SQL: &str =
    "(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint";

/// Watches the server for one member.
///
/// After a failover to a lagging replica, the last records are gone, and new records get their positions. The
/// stored progress has gone back too, but the progress in the member's memory has not. So a member reads and
/// stores only on the server from which it has loaded its progress.
#[derive(Default)]
pub(super) struct ServerWatch {
    server_start: Option<i64>,
    /// An error that the member has not reported yet.
    unreported: Arc<Mutex<Option<Error>>>,
}

impl ServerWatch {
    /// The value of [`SERVER_START_SQL`] at the last check.
    pub(super) const fn server_start(&self) -> Option<i64> {
        self.server_start
    }

    /// Queries the start time of the server, and returns whether it has changed since the last call. A change
    /// also becomes an unreported error.
    pub(super) async fn detect_restart(&mut self, stream: &Inner) -> Result<bool> {
        let rows = stream
            .postgres
            .query("beat", &format!("SELECT {SERVER_START_SQL}"), &[])
            .await;
        let rows = rows.map_err(Error::mark_idempotent)?;

        let row = rows
            .first()
            .ok_or_else(|| Error::unexpected_reply(BACKEND, "beat"))?;
        let server_start = column("beat", row, 0)?;

        let previous_start = self.server_start.replace(server_start);
        let has_changed = previous_start.is_some_and(|previous| previous != server_start);
        if has_changed {
            let text = "the server was restarted or replaced: the group continues from its stored progress";
            let error = Error::new(ErrorKind::Unavailable, BACKEND, "beat", text);
            *self.unreported.lock() = Some(error.with_retry(Retry::Safe));
        }

        Ok(has_changed)
    }

    /// Vacuums in the background, since that may take longer than the lease.
    pub(super) fn spawn_vacuum(&self, stream: &Arc<Inner>) {
        let stream = Arc::clone(stream);
        let unreported = Arc::clone(&self.unreported);

        tokio::spawn(async move {
            if let Err(error) = stream.vacuum().await
                && error.kind() != ErrorKind::Closed
            {
                unreported.lock().get_or_insert(error);
            }
        });
    }

    /// Returns the error that has not been reported yet, once.
    pub(super) fn take_error(&self) -> Result<()> {
        self.unreported.lock().take().map_or(Ok(()), Err)
    }
}
