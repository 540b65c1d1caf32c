//! Step 6 of the tutorial: stops the service on a signal.

use std::{io, time::Duration};

use sqlx::PgPool;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// Docker, Kubernetes and systemd send `SIGTERM`, and Ctrl-C sends `SIGINT`.
pub fn cancel_on_signal(stop: CancellationToken) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    tokio::spawn(async move {
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
        tracing::info!("stopping");
        stop.cancel();
    });
    Ok(())
}

/// Has a time limit, because `close` also waits for the query of an interrupted job.
pub async fn close_pool(pool: &PgPool) {
    if timeout(Duration::from_secs(2), pool.close()).await.is_err() {
        tracing::warn!("a query was still running");
    }
}
