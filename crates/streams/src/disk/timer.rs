//! A timer that works on a Tokio runtime without timers, which is all that a directory on disk requires.
//!
//! One thread serves all pauses of the process, and runs only while there are any.

use std::{thread, time::Duration};

use clock::{Clock as _, Time, WallClock};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The resolution of the timer.
const TICK: Duration = Duration::from_millis(5);

/// The end of each pause, with a sender that wakes the caller when it is dropped. The thread runs while this
/// list is not empty.
static PAUSES: Mutex<Vec<(Time, oneshot::Sender<()>)>> = Mutex::new(Vec::new());

/// Waits for `duration` by the time of day. Returns at once if no thread can be started. Cancel safe.
pub(super) async fn sleep(duration: Duration) {
    let (waker, woken) = oneshot::channel();
    {
        let mut pauses = PAUSES.lock();
        if pauses.is_empty() && thread::Builder::new().spawn(end_pauses).is_err() {
            return;
        }
        pauses.push((WallClock.now() + duration, waker));
    }
    let _ = woken.await;
}

fn end_pauses() {
    loop {
        thread::sleep(TICK);
        let now = WallClock.now();

        let mut pauses = PAUSES.lock();
        pauses.retain(|(end, waker)| now < *end && !waker.is_closed());
        if pauses.is_empty() {
            return;
        }
    }
}
