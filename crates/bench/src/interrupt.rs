//! Handles Ctrl-C once for the whole process, also between runs.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
};

use tokio::sync::Notify;

use crate::ExitStatus;

static INTERRUPTED: AtomicBool = AtomicBool::new(false);
static WAITERS: Notify = Notify::const_new();

/// Starts to listen. The first Ctrl-C ends runs with a partial report, and the second ends the process.
pub(crate) fn listen() {
    static LISTENING: OnceLock<()> = OnceLock::new();

    LISTENING.get_or_init(spawn_listener);
}

/// Starts the thread that listens, and waits until its signal handler is installed, so that no later Ctrl-C
/// is missed.
fn spawn_listener() {
    // Without a listener, Ctrl-C ends the process at once, as by default.
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_io().build() else {
        return;
    };

    let (installed_sender, installed_receiver) = mpsc::sync_channel(1);
    thread::spawn(move || runtime.block_on(handle_signals(installed_sender)));
    // An error means that the thread has ended, so there is nothing to wait for.
    let _ = installed_receiver.recv();
}

/// Reports on `installed` that it listens. Then sets the flag at the first Ctrl-C, and exits at the second.
async fn handle_signals(installed: mpsc::SyncSender<()>) {
    let mut first_ctrl_c = std::pin::pin!(tokio::signal::ctrl_c());

    // Poll the future once without waiting for it, since that installs the signal handler.
    tokio::select! {
        biased;
        _ = &mut first_ctrl_c => INTERRUPTED.store(true, Ordering::Relaxed),
        () = std::future::ready(()) => {}
    }
    // This cannot fail: `spawn_listener` waits for the message.
    let _ = installed.send(());

    // If the flag is set, the poll above has completed the future, which must not be polled again.
    if !is_set() {
        let Ok(()) = first_ctrl_c.await else {
            return;
        };
    }

    INTERRUPTED.store(true, Ordering::Relaxed);
    WAITERS.notify_waiters();

    if tokio::signal::ctrl_c().await.is_ok() {
        exit_at_once();
    }
}

/// Whether Ctrl-C was pressed.
pub(crate) fn is_set() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Waits until Ctrl-C is pressed. Cancel safe.
pub(crate) async fn wait() {
    // Created before the check, so that a notification between the two is not lost.
    let notified = WAITERS.notified();
    if !is_set() {
        notified.await;
    }
}

#[expect(
    clippy::exit,
    reason = "the second Ctrl-C: the user no longer wants the report"
)]
fn exit_at_once() -> ! {
    std::process::exit(i32::from(ExitStatus::Interrupted.code()))
}
