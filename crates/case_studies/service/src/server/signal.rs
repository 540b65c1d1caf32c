//! The signals by which a user or a supervisor ends a process.

use std::{future::pending, io};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Waits for Ctrl-C or `SIGTERM`. The handlers are installed by the call, before the future is polled, and
/// stay for the life of the process.
///
/// # Panics
///
/// Panics outside of a Tokio runtime with I/O enabled.
pub fn shutdown_signal() -> impl Future<Output = ()> {
    let interrupt = signal(SignalKind::interrupt());
    let terminate = signal(SignalKind::terminate());

    async move {
        tokio::select! {
            () = receive(interrupt) => {}
            () = receive(terminate) => {}
        }
    }
}

/// Never completes if the handler could not be installed. The signal then ends the process by itself.
async fn receive(signal: io::Result<Signal>) {
    match signal {
        Ok(mut signal) => _ = signal.recv().await,
        Err(_) => pending().await,
    }
}
