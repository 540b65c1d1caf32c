//! The pause between the suspicion of a deadlock and the error.
//!
//! The bus cannot see that a subscription has moved to another task, or to another branch of a `join!`, until it is
//! polled there. So what looks like a cycle gets a *grace period* in which it can end.

use std::{future::pending, panic::catch_unwind, sync::mpsc, thread, time::Duration};

use tokio::{runtime::Handle, sync::oneshot, task::yield_now, time::sleep};

const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Gives a cycle time to end. One that `is_known` from an earlier failure gets no grace period, or a handler would
/// spend one on each message of a burst.
pub(super) async fn pause(is_known: bool) {
    if !is_known {
        sleep_anywhere(GRACE_PERIOD).await;
    }

    // The whole process may have been suspended in the meantime.
    let_others_run().await;
}

/// Sleeps on Tokio's clock if there is one. A publish in memory needs neither a runtime nor its timers.
async fn sleep_anywhere(duration: Duration) {
    // Only a panic tells that a runtime has no timers.
    if Handle::try_current().is_ok()
        && let Ok(timer) = catch_unwind(|| sleep(duration))
    {
        return timer.await;
    }

    // The thread ends early if this future is dropped.
    let (_keep_running, stop) = mpsc::sync_channel::<()>(0);
    let (elapse, elapsed) = oneshot::channel();
    let _ = thread::Builder::new().spawn(move || {
        let _ = stop.recv_timeout(duration);
        let _ = elapse.send(());
    });

    // Without a thread, waiting on is safer than an error that may be false.
    if elapsed.await.is_err() {
        pending::<()>().await;
    }
}

/// Lets the tasks that are ready run first.
async fn let_others_run() {
    yield_now().await;

    // A yield does not wait for other threads. A new task is queued behind those that were spawned before it.
    if let Ok(runtime) = Handle::try_current() {
        let _ = runtime.spawn(yield_now()).await;
    }
    yield_now().await;
}
