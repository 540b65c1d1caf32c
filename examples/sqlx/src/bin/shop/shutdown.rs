//! Step 6 of the tutorial: stops the service on a signal.

use std::time::Duration;

use sqlx::PgPool;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Cancels `stop` on Ctrl-C, or on the `SIGTERM` that Docker, Kubernetes and systemd send.
pub fn cancel_on_signal(stop: CancellationToken) {
    let signal = streams::shutdown_signal();
    tokio::spawn(async move {
        signal.await;
        tracing::info!("stopping");
        stop.cancel();
    });
}

/// Has a time limit, because `close` also waits for the query of an interrupted job.
pub async fn close_pool(pool: &PgPool) {
    if timeout(Duration::from_secs(2), pool.close()).await.is_err() {
        tracing::warn!("a query was still running");
    }
}
