//! What a member has to know about its server: whether it is still the same, and whether its clean-up works.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result, Retry, tokio_postgres_0_7::column};
use parking_lot::Mutex;

use super::{BACKEND, Inner};

/// Identifies a run of a server. It changes with every restart and every failover.
pub(super) const SERVER: &str = "(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint";

/// Watches the server for one member.
///
/// A replica that lags lacks the last records, and gives their positions to new ones. The stored progress has
/// gone back with them, but the progress in memory has not. So a member reads and stores only on the server
/// from which it has loaded its progress.
#[derive(Default)]
pub(super) struct ServerWatch {
    server: Option<i64>,
    /// An error that the member has not reported yet.
    unreported: Arc<Mutex<Option<Error>>>,
}

impl ServerWatch {
    /// The value of [`SERVER`] at the last check.
    pub(super) const fn server(&self) -> Option<i64> {
        self.server
    }

    /// Returns whether the server has changed since the last call.
    pub(super) async fn has_changed(&mut self, stream: &Inner) -> Result<bool> {
        let rows = stream
            .postgres
            .query("beat", &format!("SELECT {SERVER}"), &[])
            .await;
        let rows = rows.map_err(Error::mark_idempotent)?;

        let server = column(
            "beat",
            rows.first()
                .ok_or_else(|| Error::unexpected_reply(BACKEND, "beat"))?,
            0,
        )?;

        let has_changed = self.server.replace(server).is_some_and(|before| before != server);
        if has_changed {
            let text = "the server was restarted or replaced: the group continues from its stored progress";
            let error = Error::new(ErrorKind::Unavailable, BACKEND, "beat", text);
            *self.unreported.lock() = Some(error.with_retry(Retry::Safe));
        }

        Ok(has_changed)
    }

    /// Vacuums in the background, since that may take longer than the lease.
    pub(super) fn vacuum(&self, stream: &Arc<Inner>) {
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
    pub(super) fn report(&self) -> Result<()> {
        self.unreported.lock().take().map_or(Ok(()), Err)
    }
}
