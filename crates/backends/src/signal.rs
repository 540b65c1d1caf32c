//! The signals by which a user or a supervisor ends a process. Feature `signal`.

use std::future::pending;

/// Completes on `SIGTERM`, which Docker, Kubernetes and systemd send, or on Ctrl-C. On Windows, it completes on Ctrl-C
/// or a shutdown of the system. Requires the `signal` feature.
///
/// ```no_run
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let stop = backends::shutdown_signal();
/// // Start your workers and servers, or pass `stop` to one of them.
/// stop.await;
/// // Close them.
/// # }
/// ```
///
/// The call installs the handlers, so a signal that arrives before you await the future is not lost. They stay for the
/// life of the process, which these signals then no longer end. One signal completes the futures of all earlier calls.
///
/// # Panics
///
/// Panics outside of a Tokio runtime with I/O enabled.
///
/// # Cancel safety
///
/// If you drop the future, a later call does not see the signals that have arrived in between.
pub fn shutdown_signal() -> impl Future<Output = ()> + Send + 'static {
    let (interrupt, terminate) = cfg_select! {
        unix => {{
            use tokio::signal::unix::{SignalKind, signal};
            (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
        }}
        windows => (tokio::signal::windows::ctrl_c(), tokio::signal::windows::ctrl_shutdown()),
    };

    // Each future ends with `None` if its handler could not be installed. That signal then ends the process by itself.
    async move {
        tokio::select! {
            Some(()) = async { interrupt.ok()?.recv().await } => {}
            Some(()) = async { terminate.ok()?.recv().await } => {}
            else => pending().await,
        }
    }
}
