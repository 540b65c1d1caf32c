//! Waits for a condition or a thread, with a deadline.

use std::{
    panic::resume_unwind,
    sync::mpsc::{RecvTimeoutError, sync_channel},
    thread,
    time::{Duration, Instant},
};

use launcher::poll;
use libtest_mimic::Failed;

/// Waits until `condition` holds; checks it every few milliseconds.
///
/// # Panics
///
/// Panics if the condition does not hold within `deadline`; the text contains `what`.
pub fn eventually(deadline: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let holds = || if condition() { Ok(()) } else { Err(()) };
    assert!(
        poll(deadline, holds).is_ok(),
        "{what}: still not so after {deadline:?}"
    );
}

/// Runs `task` on a thread called `name`, and waits for it until `deadline`. After that, the thread continues
/// until the process ends. A panic of the thread is passed on to the caller.
pub(crate) fn run_with_deadline<T: Send + 'static>(
    deadline: Duration,
    name: &str,
    task: impl FnOnce() -> Result<T, Failed> + Send + 'static,
) -> Result<T, Failed> {
    let (sender, receiver) = sync_channel(1);
    let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
        // After the deadline, the receiver is gone and the result is discarded.
        let _ = sender.send(task());
    })?;

    match receiver.recv_timeout(deadline) {
        Ok(result) => result,
        Err(RecvTimeoutError::Timeout) => Err(format!("no result within {deadline:?}").into()),
        // The sender was dropped without a result, so the task has panicked.
        Err(RecvTimeoutError::Disconnected) => match thread.join() {
            Err(panic) => resume_unwind(panic),
            Ok(()) => unreachable!("the thread sends before it ends"),
        },
    }
}

/// The system time: tests wait for other processes here, which no mock clock controls.
#[expect(clippy::disallowed_methods, reason = "servers and sockets live in real time")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_that_comes_true_is_seen() {
        let mut checks = 0;
        eventually(Duration::from_secs(10), "three looks", || {
            checks += 1;
            checks == 3
        });
        assert_eq!(checks, 3);
    }

    #[test]
    #[should_panic(expected = "the moon is made of cheese: still not so after")]
    fn a_condition_that_does_not_is_named() {
        eventually(Duration::from_millis(1), "the moon is made of cheese", || false);
    }

    #[test]
    fn a_hanging_trial_is_given_up() {
        // The task blocks for as long as the sender lives, which is until the end of the test.
        let (_hold, forever) = sync_channel::<()>(0);
        let hang = move || Ok(forever.recv()?);
        let error = run_with_deadline(Duration::from_millis(1), "hangs", hang).unwrap_err();
        assert_eq!(error.message(), Some("no result within 1ms"));
    }
}
