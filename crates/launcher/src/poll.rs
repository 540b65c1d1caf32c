//! Waits for a condition that sends no notification, such as a server that starts.

use std::{
    thread,
    time::{Duration, Instant},
};

/// The interval between two attempts.
const INTERVAL: Duration = Duration::from_millis(5);

/// Repeats `step` every few milliseconds until it returns `Ok`, at least once.
///
/// # Errors
///
/// Returns the last error once `timeout` has passed.
#[expect(clippy::disallowed_methods, reason = "servers and sockets live in real time")]
pub fn poll<T, E>(timeout: Duration, mut step: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let start = Instant::now();
    loop {
        match step() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() >= timeout => return Err(error),
            Err(_) => thread::sleep(INTERVAL),
        }
    }
}
