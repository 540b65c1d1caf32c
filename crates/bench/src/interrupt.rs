//! Handles Ctrl-C once for the whole process, also between runs. SIGTERM counts as Ctrl-C.

#[cfg(unix)]
use std::time::Duration;
use std::{
    fs, io,
    path::PathBuf,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
#[cfg(unix)]
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::Instant,
};

use crate::ExitStatus;

static INTERRUPTED: AtomicBool = AtomicBool::new(false);
static WAITERS: Notify = Notify::const_new();
/// The temporary directories, which the second Ctrl-C has to remove because no destructor runs then.
pub(crate) static REMOVE_AT_EXIT: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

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

/// Reports on `installed` that it listens. Then sets the flag at the first signal, and exits at the second.
async fn handle_signals(installed: mpsc::SyncSender<()>) -> io::Result<()> {
    let mut signals = Signals::install()?;
    // This cannot fail: `spawn_listener` waits for the message.
    let _ = installed.send(());

    signals.next().await;
    INTERRUPTED.store(true, Ordering::Relaxed);
    WAITERS.notify_waiters();

    signals.next().await;
    exit_at_once()
}

/// Ctrl-C, and the SIGTERM by which `timeout`, `docker stop` and CI runners end a process.
#[cfg(unix)]
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    first_terminated_at: Option<Instant>,
}

#[cfg(unix)]
impl Signals {
    fn install() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            first_terminated_at: None,
        })
    }

    async fn next(&mut self) {
        /// `timeout` sends its signal to the process and again to its group, which is one request.
        const ECHO: Duration = Duration::from_millis(500);

        loop {
            tokio::select! {
                _ = self.interrupt.recv() => return,
                _ = self.terminate.recv() => {}
            }

            if self
                .first_terminated_at
                .is_none_or(|first| first.elapsed() > ECHO)
            {
                self.first_terminated_at.get_or_insert_with(Instant::now);
                return;
            }
        }
    }
}

#[cfg(windows)]
struct Signals(tokio::signal::windows::CtrlC);

#[cfg(windows)]
impl Signals {
    fn install() -> io::Result<Self> {
        tokio::signal::windows::ctrl_c().map(Self)
    }

    async fn next(&mut self) {
        self.0.recv().await;
    }
}

/// Whether the process has received Ctrl-C or SIGTERM. They are handled from the first call of
/// [`RunArgs::config`](crate::RunArgs::config) or [`run`](crate::run) on.
#[must_use]
pub fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Waits until Ctrl-C is pressed. Cancel safe.
pub(crate) async fn wait() {
    // Created before the check, so that a notification between the two is not lost.
    let notified = WAITERS.notified();
    if !is_interrupted() {
        notified.await;
    }
}

#[expect(
    clippy::exit,
    reason = "the second Ctrl-C: the user no longer wants the report"
)]
fn exit_at_once() -> ! {
    for directory in REMOVE_AT_EXIT.lock().iter() {
        let _ = fs::remove_dir_all(directory);
    }
    std::process::exit(i32::from(ExitStatus::Interrupted.code()))
}
