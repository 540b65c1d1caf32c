//! A primary whose synchronous standby never responds, which needs no second server.

use std::{future::poll_fn, io, pin::pin, task::Poll};

use super::PostgresServer;

impl PostgresServer {
    /// Starts a server that requires a synchronous standby, and has none.
    ///
    /// Commits on its [`url`](Self::url) do not wait for the standby. Their rows stand for those of a commit
    /// whose wait was cut off: the primary shows them, and a failover would lose them.
    ///
    /// # Errors
    ///
    /// The errors of [`start`](Self::start).
    pub fn start_without_its_standby(program: &str) -> io::Result<Self> {
        let settings = [
            "synchronous_standby_names=absent",
            "synchronous_commit=local",
            "fsync=off",
        ];
        Self::start(program, &settings, "host all all 127.0.0.1/32 trust")
    }

    /// The URL of connections whose commits wait for the standby.
    #[must_use]
    pub fn synchronous_url(&self) -> String {
        format!("{}?timeout=120s&options=-c%20synchronous_commit%3Don", self.url())
    }

    /// Runs `call`, and cancels each wait for the standby meanwhile, as the timeout of a request would. It
    /// blocks its thread, so the runtime needs others.
    ///
    /// # Errors
    ///
    /// The errors of [`sql`](Self::sql).
    pub async fn cancelling_waits<T>(&self, call: impl Future<Output = T>) -> io::Result<T> {
        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        let mut call = pin!(call);

        poll_fn(|context| {
            if let Poll::Ready(output) = call.as_mut().poll(context) {
                return Poll::Ready(Ok(output));
            }

            self.sql(cancel)?;
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await
    }
}
