//! The pause between the suspicion of a deadlock and the error.
//!
//! The bus cannot see that a subscription has moved to another task, or to another branch of a `join!`, until it is
//! polled there. So what looks like a cycle gets a *grace period* in which it can end.

use std::{future::pending, thread, time::Duration};

use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::oneshot,
    task::yield_now,
    time::{Instant, sleep},
};

const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Real time is counted in ticks, so that a stall of the process uses up only one.
const TICKS: u32 = 50;

/// The grace periods that run in real time. One thread counts them down, for as long as there are any.
static COUNTDOWNS: Mutex<Vec<Countdown>> = Mutex::new(Vec::new());

struct Countdown {
    ticks_left: u32,
    elapsed: oneshot::Sender<()>,
}

/// Gives a cycle time to end. One that `is_known` from an earlier failure gets no grace period, or a handler would
/// spend one on each message of a burst.
pub(super) async fn pause(is_known: bool) {
    if !is_known {
        // A publish in memory needs no timers, and only a panic would tell that a runtime has none.
        if has_test_clock() {
            sleep(GRACE_PERIOD).await;
        } else {
            count_down().await;
        }
    }

    let_others_run().await;
}

/// Returns whether Tokio's clock differs from the real one, because a test has paused it.
#[expect(clippy::disallowed_methods, reason = "compares the two clocks")]
fn has_test_clock() -> bool {
    let before = std::time::Instant::now();
    let now = Instant::now().into_std();
    !(before..=std::time::Instant::now()).contains(&now)
}

async fn count_down() {
    // Without a thread, waiting on is safer than an error that may be false.
    if start_countdown().await.is_err() {
        pending::<()>().await;
    }
}

fn start_countdown() -> oneshot::Receiver<()> {
    let (elapsed, receiver) = oneshot::channel();

    let mut countdowns = COUNTDOWNS.lock();
    let has_thread = !countdowns.is_empty() || thread::Builder::new().spawn(run_countdowns).is_ok();
    if has_thread {
        countdowns.push(Countdown {
            ticks_left: TICKS,
            elapsed,
        });
    }
    receiver
}

fn run_countdowns() {
    let mut has_more = true;
    while has_more {
        thread::sleep(GRACE_PERIOD / TICKS);

        let mut countdowns = COUNTDOWNS.lock();
        let ended = countdowns.extract_if(.., |countdown| {
            // The first tick may have begun before the countdown, so there is one more.
            let has_elapsed = countdown.ticks_left == 0;
            countdown.ticks_left = countdown.ticks_left.saturating_sub(1);
            has_elapsed || countdown.elapsed.is_closed()
        });
        let ended: Vec<_> = ended.collect();
        has_more = !countdowns.is_empty();

        // A waker may run any code, so the lock is released first.
        drop(countdowns);
        for countdown in ended {
            let _ = countdown.elapsed.send(());
        }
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
